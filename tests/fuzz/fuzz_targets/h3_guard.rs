//! Request streams of HTTP/3: any bytes, cut anywhere, obey the laws of the guard.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    drop(bellwether_wire::http3::laws::check(input));
});
