"""The rows of the table, in its order. Rows that share a key are selected together."""

import commands
import content
import counts
import cpu
import delays
import distance
import edge
import features
import isolation
import leader
import pools
import quiet
import scale
import sizes
import streams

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
    counts.Http2ToHttp2Instructions,
    counts.Http2BrowserInstructions,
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
    distance.EndpointDown,
    distance.EndpointUp,
    distance.ClientDown,
    distance.ClientUp,
    distance.GrpcDown,
    distance.GrpcUp,
    distance.Http3Down,
    distance.Http3Up,
    isolation.Paused,
    isolation.Unread,
    isolation.BesideDownload,
    pools.Dropped,
    pools.Limited,
    pools.LimitedHttp2,
    scale.Burst,
    scale.Addresses,
    scale.Regexes,
    quiet.NewConnections,
    quiet.RareCalls,
    quiet.UsedWorkers,
    quiet.WaitingStreams,
    quiet.WakeUps,
    edge.SmallGzip,
    edge.LargeGzip,
    features.Zstandard,
    edge.KnownToken,
    features.Password,
    features.ForwardAuth,
    features.Rewrite,
    features.RateLimit,
    features.Cors,
    features.Mirror,
    features.Logged,
    streams.SmallChunks,
    streams.Events,
    streams.SmallMessages,
    streams.LargeMessages,
    commands.Commands,
    content.SmallFile,
    content.MediumFile,
    content.FileOverTls,
    content.LargeFile,
    content.SlowUploads,
]
KEYS = list(dict.fromkeys(kind.key for kind in ALL))
