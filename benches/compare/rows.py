"""The rows of the table, in its order. Rows that share a key are selected together."""

import counts
import cpu
import delays
import leader
import sizes

ALL = [
    cpu.KeepAlive,
    cpu.Http2,
    cpu.Http2Tls,
    cpu.Http2ToHttp2,
    cpu.Grpc,
    cpu.Tls,
    cpu.AsUsersRunIt,
    cpu.Handshake,
    cpu.Churn,
    cpu.Down,
    cpu.DownSpliced,
    cpu.Up,
    cpu.AccessLog,
    cpu.TwoWorkers,
    delays.TailLatency,
    counts.SystemCalls,
    counts.Instructions,
    counts.BrowserInstructions,
    counts.Policies,
    counts.Http2Instructions,
    counts.GrpcInstructions,
    leader.EventualRead,
    leader.Write,
    leader.SessionRead,
    leader.FirstSessionRead,
    sizes.IdleConnections,
    sizes.IdleProcess,
    sizes.Scrape,
    delays.StartUp,
    delays.Apart,
    delays.Reloads,
    sizes.BinarySize,
]
KEYS = list(dict.fromkeys(kind.key for kind in ALL))
