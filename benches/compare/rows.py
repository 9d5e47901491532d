"""The rows of the table, in its order. Rows that share a key are selected together."""

import leader
import scenarios

ALL = [
    scenarios.KeepAlive,
    scenarios.Http2,
    scenarios.Http2ToHttp2,
    scenarios.Grpc,
    scenarios.Tls,
    scenarios.Handshake,
    scenarios.Churn,
    scenarios.Down,
    scenarios.DownSpliced,
    scenarios.Up,
    scenarios.AccessLog,
    scenarios.SystemCalls,
    scenarios.Instructions,
    scenarios.BrowserInstructions,
    scenarios.Policies,
    scenarios.Http2Instructions,
    scenarios.GrpcInstructions,
    leader.EventualRead,
    leader.Write,
    leader.SessionRead,
    scenarios.IdleConnections,
    scenarios.IdleProcess,
    scenarios.StartUp,
    scenarios.Apart,
    scenarios.Reloads,
    scenarios.BinarySize,
]
KEYS = list(dict.fromkeys(kind.key for kind in ALL))
