//! The proxy's identity from files, and rules by the identity of peers.

mod bytes;
mod files;
mod rules;

use crate::support::client::Client;
use crate::support::pki::{Authority, Issued};
use crate::support::proxy::Proxy;
use crate::support::tls;

const ORDERS: &str = "spiffe://prod/ns/shop/sa/orders";
const BILLING: &str = "spiffe://prod/ns/shop/sa/billing";
const WEB: &str = "spiffe://prod/ns/shop/sa/web";
/// DNS name of servers, because the client of the tests verifies one.
const HOST: &str = "shop.example";

async fn call(proxy: &Proxy, authority: &Authority, caller: Option<&Issued>) -> std::io::Result<Client> {
    tls::connect(proxy.web(), HOST, &tls::client(authority.ca(), caller, &[])).await
}
