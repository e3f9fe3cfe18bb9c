//! A private network of three hosts and a router, each in a network namespace.
//!
//! The namespaces have no names. Only this process and its children refer to them, so the kernel removes them and
//! their links even if the benchmark is killed.

use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;

use crate::cluster::Outcome;

pub(crate) const HOSTS: [&str; 3] = ["n1", "n2", "n3"];

pub(crate) fn address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, host as u8 + 1, 1)
}

#[derive(Clone)]
pub(crate) struct Namespace(Arc<File>);

impl Namespace {
    fn current() -> io::Result<Self> {
        Ok(Self(Arc::new(File::open("/proc/thread-self/ns/net")?)))
    }

    /// Creates a namespace that forwards packets. The calling thread stays where it is.
    pub(crate) fn new() -> io::Result<Self> {
        let create = || {
            // SAFETY: the call takes an integer, and moves only this thread.
            succeeded(unsafe { libc::unshare(libc::CLONE_NEWNET) })?;
            // These files belong to the namespace of the thread that opens them. An inherited reverse path filter
            // would make a one-way cut drop both directions.
            for (name, value) in [("ip_forward", "1"), ("conf/all/rp_filter", "0"), ("conf/default/rp_filter", "0")] {
                fs::write(format!("/proc/sys/net/ipv4/{name}"), value)?;
            }
            Self::current()
        };
        std::thread::Builder::new().spawn(create)?.join().map_err(|_| io::Error::other("a thread panicked"))?
    }

    /// Moves the calling thread, and so the sockets that it opens afterwards, into the namespace.
    pub(crate) fn enter(&self) -> io::Result<()> {
        // SAFETY: the call takes two integers, and the descriptor is open.
        succeeded(unsafe { libc::setns(self.0.as_raw_fd(), libc::CLONE_NEWNET) })
    }

    /// Makes `command` start in the namespace, or fail to start.
    pub(crate) fn contain(&self, command: &mut Command) {
        let namespace = self.clone();
        // SAFETY: between fork and exec, the closure makes one system call and does not allocate.
        unsafe { command.pre_exec(move || namespace.enter()) };
    }

    fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    pub(crate) fn ip(&self, words: &str) -> Outcome<()> {
        let mut command = Command::new("ip");
        self.contain(&mut command);
        let output = command.args(words.split(' ')).output()?;
        if output.status.success() {
            return Ok(());
        }
        Err(format!("ip {words}: {}", String::from_utf8_lossy(&output.stderr).trim()).into())
    }
}

fn succeeded(code: libc::c_int) -> io::Result<()> {
    if code == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

pub(crate) struct Network {
    /// The router reaches every host, whatever is cut.
    pub(crate) router: Namespace,
    pub(crate) hosts: Vec<Namespace>,
}

impl Network {
    pub(crate) fn new() -> Outcome<Self> {
        let mut network = Self { router: Namespace::new()?, hosts: Vec::new() };
        network.router.ip("link set lo up")?;
        for (at, name) in HOSTS.into_iter().enumerate() {
            let host = Namespace::new()?;
            host.ip("link set lo up")?;
            network.connect(&host, name, address(at))?;
            network.hosts.push(host);
        }
        Ok(network)
    }

    /// Lets every thread of this process reach the hosts. Without this link, a thread must enter a namespace.
    pub(crate) fn connect_machine(&self) -> Outcome<()> {
        self.connect(&Namespace::current()?, "tidewater", address(HOSTS.len()))
    }

    /// Links `host` to the router. Both ends of the link are called `name`.
    fn connect(&self, host: &Namespace, name: &str, address: Ipv4Addr) -> Outcome<()> {
        let gateway = address | Ipv4Addr::new(0, 0, 0, 128);
        self.router.ip(&format!("link add name {name} type veth peer name {name} netns {}", host.path()))?;
        for (end, address) in [(&self.router, gateway), (host, address)] {
            end.ip(&format!("address add {address}/24 dev {name}"))?;
            end.ip(&format!("link set dev {name} up"))?;
        }
        host.ip(&format!("route add 10.77.0.0/21 via {gateway}"))
    }
}
