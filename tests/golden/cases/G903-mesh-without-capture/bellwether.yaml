identity: { spiffe: "unix:/run/agent.sock" }
mesh: strict
listeners: { web: ":8080" }
routes: [{ direct_response: { status: 200 } }]
