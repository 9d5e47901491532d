# The same crontab on two machines, and each job runs on one of them. Each machine has this proxy, and asks it first:
#
#   * * * * *  curl -sf -o /dev/null http://127.0.0.1:9900/v1/leads/reports && send-reports
#
# The other machine takes over when the leading machine or its proxy goes down.
listeners:
  reports: "127.0.0.1:8080"

routes:
  - cluster: reports

clusters:
  reports:
    endpoints: ["10.0.0.11:22", "10.0.0.12:22"]
    health_check: { tcp: true }         # a machine without a service of its own lives as long as sshd accepts connections
    leader:
      elect: 15s
      hold: 30s
      etcd_key: { endpoints: ["http://10.0.0.21:2379", "http://10.0.0.22:2379"], key: /jobs/reports }
