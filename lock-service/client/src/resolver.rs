//! The resolver of the HTTP client. It uses the last address of a node while DNS fails: see [`HostNames`].

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::vec::IntoIter;

use hyper_util::client::legacy::connect::dns::Name;
use raft_core_shared::host_names::HostNames;
use tower::service_fn;
use tower::util::BoxCloneSyncService;

use crate::Endpoint;

pub(crate) type Resolver = BoxCloneSyncService<Name, IntoIter<SocketAddr>, io::Error>;

/// Creates a resolver that also looks up the other endpoints whenever it resolves one. The client may first need them
/// when DNS has already failed.
pub(crate) fn resolver(names: HostNames, endpoints: &[Endpoint]) -> Resolver {
    let names = Arc::new(names);
    let all: Vec<String> = endpoints.iter().map(|it| any_port(it.host())).collect();
    Resolver::new(service_fn(move |host: Name| {
        for name in &all {
            names.prepare(name);
        }
        let (names, name) = (names.clone(), any_port(host.as_str()));
        async move { names.resolve(&name).await.map(Vec::into_iter) }
    }))
}

/// hyper replaces the port 0 by that of the endpoint.
fn any_port(host: &str) -> String {
    format!("{host}:0")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::mpsc;
    use tokio::time::timeout;
    use tower::ServiceExt;

    use super::*;
    use crate::parse_endpoints;

    #[tokio::test]
    async fn resolver_looks_up_the_other_endpoints_too() {
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        let (asked, mut lookups) = mpsc::channel(8);
        let names = HostNames::with_resolver(move |name| {
            asked.try_send(name.to_owned()).unwrap();
            Ok(vec![address])
        });
        let endpoints = parse_endpoints("a.test,https://b.test:1,[::1]:2").unwrap();
        let found = resolver(names, &endpoints).oneshot("a.test".parse().unwrap());
        assert_eq!(found.await.unwrap().as_slice(), [address]);

        // The channel closes when the resolver is dropped and its lookups have ended.
        let mut asked = Vec::new();
        let limit = Duration::from_secs(20);
        while let Some(name) = timeout(limit, lookups.recv()).await.unwrap() {
            asked.push(name);
        }
        asked.sort();
        assert_eq!(asked, ["a.test:0", "b.test:0"]);
    }
}
