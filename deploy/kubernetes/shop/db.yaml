# A primary and a replica of PostgreSQL, for trying a switchover. They forget their data in a restart. See docs/sidecar.md.
apiVersion: v1
kind: Secret
metadata: { name: db-login, namespace: shop }
stringData: { PROXY_PASSWORD: example-for-sidecars, SHOP_PASSWORD: example-for-writers, PGPASSWORD: example-for-the-replica }
---
apiVersion: v1
kind: ConfigMap
metadata: { name: db, namespace: shop }
data:
  roles.sql: |
    -- What sidecars need; see docs/postgres.md.
    CREATE ROLE bellwether LOGIN PASSWORD :'proxy' IN ROLE pg_monitor;
    CREATE SCHEMA bellwether;
    CREATE FUNCTION bellwether.verifier(name) RETURNS text LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
        AS 'SELECT rolpassword FROM pg_authid WHERE rolname = $1';
    REVOKE ALL ON FUNCTION bellwether.verifier FROM PUBLIC;
    GRANT USAGE ON SCHEMA bellwether TO bellwether;
    GRANT EXECUTE ON FUNCTION bellwether.verifier TO bellwether;

    CREATE ROLE shop LOGIN PASSWORD :'shop';
    CREATE TABLE orders (written_at text DEFAULT current_setting('cluster_name'));
    GRANT ALL ON orders TO shop;
    CREATE ROLE replica LOGIN REPLICATION PASSWORD :'replica';
  start.sh: |
    if [ "$HOSTNAME" = db-0 ]; then
        initdb --auth-local trust --auth-host scram-sha-256
        printf 'host %s all all scram-sha-256\n' all replication >>"$PGDATA/pg_hba.conf"
    else
        until pg_basebackup -h db-0.db-members -U replica -D "$PGDATA" -R -c fast; do sleep 1; done
    fi
    pg_ctl start -o "-h '*' -c cluster_name=$HOSTNAME -c hot_standby_feedback=on"
    [ "$HOSTNAME" != db-0 ] || psql -f /srv/roles.sql -v proxy="$PROXY_PASSWORD" -v shop="$SHOP_PASSWORD" -v replica="$PGPASSWORD"
    # The container outlives `pg_ctl stop`. Otherwise Kubernetes would start the former primary again.
    trap exit TERM
    sleep 2147483647 & wait
---
apiVersion: v1
kind: Service
metadata: { name: db, namespace: shop }
spec:
  selector: { app: db }
  ports: [{ name: postgres, port: 5432 }]
---
# Gives each pod a name, by which the replica finds the first primary.
apiVersion: v1
kind: Service
metadata: { name: db-members, namespace: shop }
spec:
  clusterIP: None
  selector: { app: db }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db, namespace: shop }
spec:
  replicas: 2
  serviceName: db-members
  selector:
    matchLabels: { app: db }
  template:
    metadata:
      labels: { app: db }
    spec:
      securityContext: { runAsUser: 70, runAsNonRoot: true, seccompProfile: { type: RuntimeDefault } }
      volumes: [{ name: scripts, configMap: { name: db } }]
      containers:
        - name: postgres
          image: postgres:18-alpine
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          command: [sh, -e, /srv/start.sh]
          env: [{ name: PGDATA, value: /tmp/data }]
          envFrom: [{ secretRef: { name: db-login } }]
          volumeMounts: [{ name: scripts, mountPath: /srv }]
          readinessProbe:
            exec: { command: [pg_isready] }
            periodSeconds: 2
            timeoutSeconds: 5
