//! An in-memory DNS zone for tests.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::Resolver;

/// An in-memory table of host names and addresses, with configurable lookup latency.
#[derive(Debug, Clone, Default)]
pub struct Zone {
    hosts: Arc<Mutex<BTreeMap<String, Vec<IpAddr>>>>,
    /// How long each lookup takes.
    latency: Arc<Mutex<Duration>>,
    lookups: Arc<AtomicUsize>,
}

impl Zone {
    /// Sets the addresses of a name.
    pub fn set(&self, name: &str, ips: &[&str]) {
        let ips = ips.iter().map(|ip| ip.parse().unwrap()).collect();
        self.hosts.lock().unwrap().insert(name.to_owned(), ips);
    }

    /// Removes a name.
    pub fn remove(&self, name: &str) {
        self.hosts.lock().unwrap().remove(name);
    }

    /// Sets how long each lookup takes.
    pub fn set_latency(&self, latency: Duration) {
        *self.latency.lock().unwrap() = latency;
    }

    /// Returns the number of lookups so far.
    pub fn lookup_count(&self) -> usize {
        self.lookups.load(Ordering::Relaxed)
    }

    /// Returns a resolver that queries this zone.
    pub fn resolver(&self) -> Resolver {
        let zone = self.clone();
        Resolver::of(move |name| {
            let zone = zone.clone();
            let name = name.as_str().to_owned();
            Box::pin(async move {
                zone.lookups.fetch_add(1, Ordering::Relaxed);
                let latency = *zone.latency.lock().unwrap();
                if !latency.is_zero() {
                    tokio::time::sleep(latency).await;
                }
                let found = zone.hosts.lock().unwrap().get(&name).cloned();
                found.ok_or_else(|| io::Error::other("Name or service not known"))
            })
        })
    }
}
