# Writes to `db` in one session, and prints which pod has taken each row. It ends at its first error. See docs/sidecar.md.
apiVersion: v1
kind: Pod
metadata: { name: writer, namespace: shop }
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  securityContext: { runAsUser: 70, runAsNonRoot: true, seccompProfile: { type: RuntimeDefault } }
  containers:
    - name: psql
      image: postgres:18-alpine
      securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
      command:
        - sh
        - -c
        - |
          echo 'INSERT INTO orders DEFAULT VALUES RETURNING written_at \watch 0.2' | psql -qAt -v ON_ERROR_STOP=1 -h db postgres shop
      env: [{ name: PGPASSWORD, valueFrom: { secretKeyRef: { name: db-login, key: SHOP_PASSWORD } } }]
