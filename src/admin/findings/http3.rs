//! Conditions of a listener with HTTP/3. None of them fails a request, because clients fall back to TCP.

use bellwether_core::status::{Finding, Impact};

/// A condition of a listener's UDP sockets.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comment of each variant covers its fields")]
pub enum Http3Notice {
    /// Responses have advertised HTTP/3, and no client has tried it.
    NoPackets { listener: String, port: u16 },
    /// The kernel has refused the program that chooses the socket.
    NotSteered { listener: String },
    /// The kernel has granted a smaller receive buffer, in bytes.
    SmallBuffer {
        listener: String,
        granted: usize,
        wanted: usize,
    },
}

impl Http3Notice {
    pub(super) fn finding(&self) -> Finding {
        match self {
            Self::NoPackets { listener, port } => Finding::new(
                "http3_no_packets",
                listener,
                Impact::Covered,
                format!("Listener {listener} advertises HTTP/3, but no QUIC packet has arrived"),
            )
            .why("Either UDP does not reach the proxy, or no client has tried HTTP/3 yet.")
            .does("Serves all clients over TCP.")
            .you(format!(
                "Allow UDP to port {port} everywhere that you allow TCP: in the firewall, the load \
                 balancer, the Kubernetes Service and the container."
            )),
            Self::NotSteered { listener } => Finding::new(
                "http3_not_steered",
                listener,
                Impact::Later,
                format!("One worker serves all HTTP/3 traffic on listener {listener}"),
            )
            .why("The kernel refused the socket option `SO_ATTACH_REUSEPORT_CBPF`, which happens in some sandboxes.")
            .does("Uses a single UDP socket. A hot restart will close the HTTP/3 connections on it.")
            .you("If one core is not enough for HTTP/3, allow the socket option and restart the proxy."),
            Self::SmallBuffer {
                listener,
                granted,
                wanted,
            } => Finding::new(
                "http3_small_buffer",
                listener,
                Impact::Later,
                format!("Listener {listener} has small UDP buffers"),
            )
            .why(format!("The kernel granted only {} KiB of the {} KiB that the proxy requested.", granted / 1024, wanted / 1024))
            .does("Serves HTTP/3, but loses packets during traffic bursts. This notice disappears after a minute.")
            .you(format!(
                "Set `net.core.rmem_max` and `net.core.wmem_max` to {wanted} on the host, then restart the proxy."
            )),
        }
    }
}
