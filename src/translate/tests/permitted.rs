//! `cases/permitted.txt` lists every path that a tenant may set in a policy.
//!
//! It is an access boundary, so `BLESS=1` does not write it: whoever marks a key `for tenants` adds its paths by hand.

use crate::support;

#[test]
fn a_policy_may_set_exactly_the_recorded_paths() {
    let recorded =
        std::fs::read_to_string(support::folder_of_cases().join("permitted.txt")).expect("the list");
    let now = bellwether_translate::permitted_paths().join("\n") + "\n";
    let changes = similar::TextDiff::from_lines(&recorded, &now);
    assert!(
        recorded == now,
        "{}",
        changes
            .unified_diff()
            .context_radius(0)
            .header("permitted.txt", "now")
    );
}
