//! Files of addresses: any bytes can be read, reading a file as it grows gives the same addresses as reading it at once, and a
//! damaged file takes no address from a blocklist or from `trusted_proxies`.
#![no_main]

use bellwether_config::access_files::{AddressList, Progress, plain_text};
use bellwether_route::address_set::AddressSet;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: (u16, &[u8])| {
    let (cut, bytes) = input;
    let part = Ok(plain_text(&bytes[..usize::from(cut) % (bytes.len() + 1)]));
    let text = Ok(plain_text(bytes));

    let empty = AddressList::first("list", &Ok("".into()));
    let grown = empty.next(&part, Progress::Moving).next(&text, Progress::Still);
    let at_once = empty.next(&text, Progress::Still);
    assert_eq!(grown.in_force().admitted, at_once.in_force().admitted);

    let whole = AddressList::first("list", &text);
    let after = whole.next(&part, Progress::Still);
    if after.damage().is_some() {
        let (before, now) = (whole.in_force(), after.in_force());
        assert_eq!(AddressSet::union(&now.blocked, &before.blocked), now.blocked);
        assert_eq!(
            AddressSet::union(&now.identified, &before.identified),
            now.identified
        );
    }
});
