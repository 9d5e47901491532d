# Three etcd members for etcdctl (gRPC) and the HTTP/JSON API on one port: the path tells reads from writes, not the method.
listeners:
  etcd: 127.0.0.1:2379

routes:
  - name: kv-read
    match: { path: /v3/kv/range }
    cluster: etcd
    operation: read                     # any member answers correctly; etcd itself confirms with the quorum
    consistency: { policy: eventual, read_from: any }   # unless the body says "serializable": true
    # A member that is being stopped answers 408 for a moment.
    retry: { num_retries: 2, methods: all, retry_on: [connect_failure, refused_stream, reset, gateway_error, 408] }

  - name: kv-write
    match: { path: [/v3/kv/put, /v3/kv/deleterange, /v3/kv/txn] }
    cluster: etcd
    operation: write                    # straight to the leader: saves the forwarding hop
    timeout: 5s

  - name: watch
    match: { path: /v3/watch }
    cluster: etcd
    operation: read
    consistency: eventual               # a watch needs no leader, and stays open when the leader changes
    retry: off
    idle_timeout: off

  - name: grpc-read
    match: { path: [/etcdserverpb.KV/Range, /etcdserverpb.Watch/Watch] }
    cluster: etcd
    operation: read
    consistency: eventual               # as for kv-read and watch
    # A member fails the reads that are under way when the leader changes.
    retry: { methods: all, retry_on: [connect_failure, refused_stream, reset, gateway_error, "grpc:unavailable"] }

  - name: rest
    cluster: etcd
    consistency: eventual               # GET /health and /version must work without a leader

clusters:
  etcd:
    endpoints: ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"]
    health_check: /health?exclude=NOSPACE   # a full disk ends writes, not reads, deletes and the way out of it
    leader: etcd
    # the same, spelled out:
    # leader:
    #   http:
    #     method: POST
    #     path: /v3/maintenance/status
    #     body: "{}"
    #     leader_when: { json: /leader, equals_json: /header/member_id }
    #     reserved_when: { json: /isLearner }
    #     epoch: /raftTerm
    #     position: /header/revision
