//! Content that the proxy holds itself, as written: folders of files, buffers for bodies, and the cache.

use bellwether_route::HashKey;
use std::time::Duration;

use super::table::{Many, Map, Sp, object};
use super::units::{Auto, OutputPath, Size, WordOr};

object! {
    /// Serves [static files](files.md) from a directory. As a shorthand, you can give just the value of `root`.
    Files = "route.files", short root {
        /// The directory in which the request's path is looked up, after any `rewrite`.
        root: Sp<OutputPath> = req;
        /// The file names to try when a directory is requested. The first that exists is served.
        index: Sp<Many<String>> = "[index.html]";
        /// File extensions to try if the path names no file. With `html`, a request for `/about` gets `about.html`.
        extensions: Sp<Many<String>> = "[]";
        /// A file under `root` that is served with status 200 when no other file matches, as a single-page application needs.
        fallback: Option<Sp<String>> = none as "404, or the route's cluster";
        /// Response headers, such as `cache-control`, that are sent only with files, and not with a 404 or the cluster's responses.
        headers: Option<Sp<Map<String>>> = none;
        /// Serves `NAME.zst`, `NAME.br` or `NAME.gz` in place of `NAME` if the client accepts that encoding.
        precompressed: Sp<bool> = "false";
        /// Allows files and directories whose names begin with a dot. `.well-known` is always allowed.
        dot_files: Sp<bool> = "false";
        /// Directories outside `root` into which symbolic links may point. Other links that leave `root` are not followed.
        allow_links_to: Option<Sp<Many<OutputPath>>> = none;
        /// The `charset` that is declared for `text/*` files. `auto` declares UTF-8, except for HTML, CSS, JavaScript and XML.
        charset: Sp<Option<String>> = "auto";
    }
}

object! {
    /// [Buffers request and response bodies](buffering.md) in the proxy, so that slow clients do not tie up the service's workers. Set it to `true` to use the defaults.
    Buffer = "buffer", short_true true {
        /// Receives the whole request body before an endpoint is chosen.
        requests: Sp<bool> = "true" for tenants;
        /// Reads the response as fast as the service sends it, even if the client is slower.
        responses: Sp<bool> = "true" for tenants;
    }
}

object! {
    /// [Caches responses](cache.md) in memory, as their `Cache-Control` headers allow. Set it to `true` to use the defaults.
    Cache = "cache", short_true true {
        /// How long a response stays fresh if its headers do not say. It never overrides the [privacy rules](cache.md#what-is-never-shared).
        ttl: Sp<Option<Duration>> = "off" in (1, u32::MAX) for tenants;
        /// How long an expired response may replace an error, unless it has its own `stale-if-error`. `auto` is one minute, and only while the service cannot be reached. `off` also ignores that directive.
        stale_if_error: Sp<Option<WordOr<Auto, Duration>>> = "auto" for tenants;
        /// How long an expired response is still served while it is refreshed in the background, unless it has its own `stale-while-revalidate`.
        stale_while_revalidate: Sp<Duration> = "0s" for tenants;
        /// [Headers and cookies](cache.md#choose-what-the-key-contains) on which responses do not depend, such as `cookie:_ga`. They no longer count as credentials.
        ignore: Option<Sp<Many<HashKey>>> = none for tenants;
        /// Parts of the request that are added to the cache key, such as `header:x-tenant`. Each value gets its own responses, and no longer counts as a credential.
        key: Option<Sp<Many<HashKey>>> = none for tenants;
        /// Responses with a larger body are passed on without being stored.
        max_response_size: Sp<Size> = "4MiB" for tenants;
    }
}

object! {
    /// The memory that all routes with a [`cache`](cache.md) share.
    CacheSpace = "runtime.cache" {
        /// The total size of the cache, including headers, keys and responses that are still arriving.
        max_size: Sp<Size> = "64MiB";
    }
}

object! {
    /// The disk space in which routes with `buffer` keep large bodies.
    BufferSpace = "runtime.buffer" {
        /// The directory for the temporary files of bodies that are larger than 64 KiB.
        directory: Option<Sp<OutputPath>> = none as "$TMPDIR, else /tmp";
        /// The disk space that all buffered bodies may use together. Uploads that need more get 503.
        max_disk: Sp<Size> = "16GiB";
    }
}

impl BufferSpace {
    /// The written folder, or that of the system.
    #[must_use]
    pub fn folder(&self) -> std::path::PathBuf {
        (self.directory.as_ref()).map_or_else(std::env::temp_dir, |directory| directory.path.clone())
    }
}
