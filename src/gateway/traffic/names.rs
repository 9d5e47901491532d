//! Puts the names of pods in place of their addresses, which are all that a sidecar's `status` knows. Pure.

use std::net::{IpAddr, SocketAddr};

use super::Traffic;

impl Traffic {
    /// `pod_at` gives the name of the pod that has an address in a namespace. Pods of other namespaces than the Service's stay
    /// unnamed, because the reader may have no right to know them.
    pub(crate) fn name_pods<'a>(&mut self, pod_at: impl Fn(&str, IpAddr) -> Option<&'a str>) {
        for service in &mut self.services {
            let Some((namespace, _)) = service.name.split_once('/') else {
                continue;
            };
            for problem in &mut service.problems {
                let status = &mut problem.status;
                for text in [
                    &mut status.title,
                    &mut status.why,
                    &mut status.does,
                    &mut status.you,
                ] {
                    *text = named(text, |address| pod_at(namespace, address));
                }
            }
        }
    }
}

fn named<'a>(text: &str, pod_at: impl Fn(IpAddr) -> Option<&'a str>) -> String {
    let words = text.split(' ').map(|word| {
        let bare = word.trim_end_matches(['.', ',', ';', ':']);
        match bare
            .parse::<SocketAddr>()
            .ok()
            .and_then(|address| pod_at(address.ip()))
        {
            Some(pod) => format!("pod {pod}{}", &word[bare.len()..]),
            None => word.to_owned(),
        }
    });
    Vec::from_iter(words).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_addresses_of_known_pods_are_replaced() {
        let pod_at = |address: IpAddr| (address.to_string() != "10.0.0.2").then_some("web-1");
        assert_eq!(
            named("10.0.0.1:80 fails; so do 10.0.0.2:80 and [fd00::1]:80.", pod_at),
            "pod web-1 fails; so do 10.0.0.2:80 and pod web-1."
        );
    }
}
