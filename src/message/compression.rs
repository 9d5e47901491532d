//! Compression of responses: which ones, with which coding, and the changes to their heads.

use std::cell::Cell;
use std::io::{self, Write};
use std::sync::atomic::{AtomicUsize, Ordering};

use bellwether_headers::Headers;
use bellwether_wire::ResponseParts;
use bytes::Bytes;
use http::header::{self, HeaderValue};

use super::{etag, list};

/// Media types that are compressed unless a route names others.
pub const DEFAULT_TYPES: [&str; 9] = [
    "text/*",
    "application/json",
    "application/*+json",
    "application/x-ndjson",
    "application/javascript",
    "application/xml",
    "application/*+xml",
    "application/wasm",
    "image/svg+xml",
];

/// Greatest number of responses that the process compresses at once. Each encoder takes up to a megabyte, and slow
/// clients decide for how long.
const MAX_ENCODERS: usize = 256;
static ENCODERS: AtomicUsize = AtomicUsize::new(0);

/// Compression settings of a route.
#[derive(Debug, PartialEq)]
pub struct CompressionRules {
    /// Media types in lower case, each with at most one `*`.
    pub types: std::sync::Arc<[String]>,
    /// Smallest known length that is compressed.
    pub min_size: u64,
}

/// True for media types whose clients read message by message, and which are never compressed.
pub fn is_message_stream(media_type: &str) -> bool {
    media_type == "text/event-stream" || media_type.starts_with("application/grpc")
}

impl CompressionRules {
    /// True if a response is compressed for clients that accept it.
    pub fn covers(&self, head: &ResponseParts, length: Option<u64>) -> bool {
        let headers = &head.headers;
        if matches!(head.status.as_u16(), ..200 | 204..=206 | 304)
            || length.is_some_and(|length| length < self.min_size.max(1))
            || headers.contains_key(header::CONTENT_ENCODING)
            || headers.contains_key(header::CONTENT_RANGE)
            || list::elements(headers, header::CACHE_CONTROL)
                .any(|word| word.eq_ignore_ascii_case("no-transform"))
        {
            return false;
        }
        let written = headers
            .get(header::CONTENT_TYPE)
            .and_then(|value| value.as_str()?.split(';').next());
        let media_type = written.unwrap_or_default().trim().to_ascii_lowercase();
        !is_message_stream(&media_type)
            && self.types.iter().any(|pattern| match pattern.split_once('*') {
                Some((start, end)) => media_type.starts_with(start) && media_type.ends_with(end),
                None => *pattern == media_type,
            })
    }
}

/// A content coding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContentCoding {
    /// RFC 1952.
    Gzip,
    /// RFC 8878.
    Zstd,
}

impl ContentCoding {
    /// Coding that a request prefers. At equal weights it is zstd, which takes less time.
    pub fn accepted(request: &Headers) -> Option<Self> {
        let weight = |name| list::weight(request, header::ACCEPT_ENCODING, name);
        let gzip = weight("gzip").or_else(|| weight("*")).unwrap_or(0.0);
        let (coding, best) = match weight("zstd") {
            Some(zstd) if zstd >= gzip => (Self::Zstd, zstd),
            _ => (Self::Gzip, gzip),
        };
        (best > 0.0 && best >= weight("identity").unwrap_or(0.0)).then_some(coding)
    }

    /// Name in `Content-Encoding`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
        }
    }

    /// Marks a response as compressed, and removes headers that describe the original bytes.
    pub fn announce(self, response: &mut Headers) {
        for name in [
            "content-length",
            "accept-ranges",
            "content-digest",
            "repr-digest",
            "digest",
            "content-md5",
        ] {
            response.remove(name);
        }
        response.insert(header::CONTENT_ENCODING, HeaderValue::from_static(self.name()));
        etag::mark(response, self);
    }
}

/// Encoder of one body.
pub struct BodyEncoder {
    compressor: Compressor,
    _place: EncoderPlace,
}

enum Compressor {
    Gzip(GzipEncoder),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

/// Writes gzip, despite its name. Unlike `GzEncoder`, it can be used for another body.
type GzipEncoder = flate2::write::ZlibEncoder<Vec<u8>>;

thread_local! {
    /// An encoder that has been reset. Creating one takes a fifth of the time for a body of 16 kB.
    static SPARE_GZIP: Cell<Option<GzipEncoder>> = const { Cell::new(None) };
}

fn new_gzip_encoder() -> GzipEncoder {
    // In zlib-rs, this level gives about the size of zlib's level 3. Smaller windows are slower.
    let state = flate2::Compress::new_gzip(flate2::Compression::new(2), 15);
    GzipEncoder::new_with_compress(Vec::new(), state)
}

/// Counts an encoder against [`MAX_ENCODERS`].
struct EncoderPlace;

impl EncoderPlace {
    fn take() -> Option<Self> {
        // Ordering: Relaxed; each worker can exceed the limit by one.
        (ENCODERS.load(Ordering::Relaxed) < MAX_ENCODERS).then(|| {
            ENCODERS.fetch_add(1, Ordering::Relaxed);
            Self
        })
    }
}

impl Drop for EncoderPlace {
    fn drop(&mut self) {
        ENCODERS.fetch_sub(1, Ordering::Relaxed);
    }
}

impl BodyEncoder {
    /// Creates an encoder; none if too many exist. The levels are low, because a client waits for the result.
    pub fn new(coding: ContentCoding) -> Option<Self> {
        let _place = EncoderPlace::take()?;
        let compressor = match coding {
            ContentCoding::Gzip => Compressor::Gzip(SPARE_GZIP.take().unwrap_or_else(new_gzip_encoder)),
            ContentCoding::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), 1).ok()?;
                // 64 KiB, which also limits the block that is compressed in one go.
                encoder.window_log(16).ok()?;
                Compressor::Zstd(encoder)
            }
        };
        Some(Self { compressor, _place })
    }

    /// Input of the encoder. After a flush a client can decode all of it.
    pub fn input(&mut self) -> &mut dyn Write {
        match &mut self.compressor {
            Compressor::Gzip(encoder) => encoder,
            Compressor::Zstd(encoder) => encoder,
        }
    }

    /// Ends the body, and returns the rest of the output.
    pub fn finish(self) -> io::Result<Bytes> {
        let rest = match self.compressor {
            Compressor::Gzip(mut encoder) => {
                let rest = encoder.reset(Vec::new())?;
                SPARE_GZIP.set(Some(encoder));
                rest
            }
            Compressor::Zstd(encoder) => encoder.finish()?,
        };
        Ok(rest.into())
    }

    /// Takes the output so far.
    pub fn output(&mut self) -> Bytes {
        let output = match &mut self.compressor {
            Compressor::Gzip(encoder) => encoder.get_mut(),
            Compressor::Zstd(encoder) => encoder.get_mut(),
        };
        std::mem::take(output).into()
    }
}

impl std::fmt::Debug for BodyEncoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BodyEncoder")
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    fn gzip(content: &[u8]) -> Bytes {
        let mut encoder = BodyEncoder::new(ContentCoding::Gzip).unwrap();
        encoder.input().write_all(content).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn a_body_does_not_depend_on_those_that_were_compressed_before_it() {
        let secret = b"password=hunter2;".repeat(5000);
        for content in [&b""[..], b"password=", &secret] {
            SPARE_GZIP.take();
            let by_new_encoder = gzip(content);
            let mut plain = Vec::new();
            let mut decoder = flate2::read::GzDecoder::new(&*by_new_encoder);
            decoder.read_to_end(&mut plain).unwrap();
            assert!(plain == content);

            gzip(&secret);
            assert!(gzip(content) == by_new_encoder, "after a complete body");
            let mut broken_off = BodyEncoder::new(ContentCoding::Gzip).unwrap();
            broken_off.input().write_all(&secret).unwrap();
            drop(broken_off);
            assert!(gzip(content) == by_new_encoder, "after an incomplete body");
        }
    }
}
