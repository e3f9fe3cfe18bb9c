//! The settings of a Cassandra node and of its JVM.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::network::{HOSTS, address};

/// The names of the files in a node's directory, which is also its working directory.
pub(super) const YAML: &str = "cassandra.yaml";
pub(super) const LOGBACK: &str = "logback.xml";
pub(super) const RACK: &str = "cassandra-rackdc.properties";
pub(super) const KEYSTORE: &str = "keystore.pem";
pub(super) const TRUSTSTORE: &str = "truststore.pem";
pub(super) const HINTS: &str = "hints";

pub(super) const CQL_PORT: u16 = 9_042;
/// Tidewater has Cassandra's usual port, 7000, on the same hosts.
const STORAGE_PORT: u16 = 7_100;
const TOKENS: usize = 16;

/// Without a configuration, Logback prints every debug message.
pub(super) const LOGGING: &str = r#"<configuration>
  <appender name="out" class="ch.qos.logback.core.ConsoleAppender">
    <encoder><pattern>%date %level %logger{0}: %msg%n</pattern></encoder>
  </appender>
  <root level="INFO"><appender-ref ref="out"/></root>
</configuration>
"#;

/// The collector's settings are those of Cassandra's distribution. Its assertions are left off, which saves CPU. A fixed
/// set of compiler threads keeps their CPU time visible.
const JVM_FLAGS: &str = "-XX:+UseG1GC -XX:+ParallelRefProcEnabled -XX:MaxTenuringThreshold=1 -XX:G1HeapRegionSize=16m \
    -XX:G1RSetUpdatingPauseTimePercent=5 -XX:MaxGCPauseMillis=300 -XX:InitiatingHeapOccupancyPercent=70 -Xss256k \
    -XX:+PerfDisableSharedMem -XX:-UseDynamicNumberOfCompilerThreads -Dio.netty.tryReflectionSetAccessible=true \
    -Djava.net.preferIPv4Stack=true -Dcassandra.skip_wait_for_gossip_to_settle=0";

/// The packages of the JDK that Cassandra and its libraries use by reflection.
const OPENED: &str = "java.base/java.io java.base/java.lang java.base/java.lang.module java.base/java.lang.ref \
    java.base/java.lang.reflect java.base/java.math java.base/java.net java.base/java.nio java.base/java.util \
    java.base/java.util.concurrent java.base/java.util.concurrent.atomic java.base/jdk.internal.loader \
    java.base/jdk.internal.math java.base/jdk.internal.misc java.base/jdk.internal.module java.base/jdk.internal.ref \
    java.base/jdk.internal.reflect java.base/jdk.internal.util java.base/jdk.internal.util.jar java.base/sun.nio.ch \
    java.management.rmi/com.sun.jmx.remote.internal.rmi java.rmi/sun.rmi.registry java.rmi/sun.rmi.server \
    java.sql/java.sql jdk.management/com.sun.management.internal jdk.unsupported/sun.misc";

/// The settings that a comparison chooses.
#[derive(Clone, Copy)]
pub(in super::super) struct Tuning {
    pub(in super::super) heap_mib: u32,
    /// The interval between the fsyncs of the commit log. `None` makes every write wait for its fsync.
    pub(in super::super) fsync_interval: Option<Duration>,
}

impl Tuning {
    /// Returns the settings that can affect a result. The storage settings are those of `cassandra_latest.yaml`.
    fn settings(self) -> Value {
        let mut settings = json!({
            "num_tokens": TOKENS,
            // Unlike the default snitch, this one makes a coordinator prefer its own replica.
            "endpoint_snitch": "GossipingPropertyFileSnitch",
            "memtable": { "configurations": { "default": { "class_name": "TrieMemtable" } } },
            "memtable_allocation_type": "offheap_objects",
            "sstable": { "selected_format": "bti" },
            "key_cache_size": "0MiB",
            "column_index_size": "4KiB",
            "default_compaction": {
                "class_name": "UnifiedCompactionStrategy",
                "parameters": { "scaling_parameters": "T4" },
            },
            "storage_compatibility_mode": "NONE",
            "trickle_fsync": true,
            "commitlog_disk_access_mode": "auto",
            "commitlog_sync": "batch",
            "paxos_variant": "v2",
            // Native digests and ciphers. Without this provider's jar, the node warns and uses those of the JDK.
            "crypto_provider": {
                "class_name": "org.apache.cassandra.security.DefaultCryptoProvider",
                "parameters": { "fail_on_missing_provider": "false" },
            },
            // This is Tidewater's `sync_rate`. The default of 1 MiB a second would decide the time to catch up.
            "hinted_handoff_throttle": "262144KiB",
            "server_encryption_options": {
                "internode_encryption": "all",
                "require_client_auth": true,
                "ssl_context_factory": { "class_name": "org.apache.cassandra.security.PEMBasedSslContextFactory" },
                "keystore": KEYSTORE,
                "truststore": TRUSTSTORE,
            },
        });
        if let Some(interval) = self.fsync_interval {
            settings["commitlog_sync"] = "periodic".into();
            settings["commitlog_sync_period"] = format!("{}ms", interval.as_millis()).into();
            // By default, writes wait once an fsync is half an interval late. Tidewater's writes do not.
            settings["periodic_commitlog_sync_lag_block"] = "15s".into();
        }
        settings
    }

    /// Returns a node's `cassandra.yaml`, as JSON, which is valid YAML.
    pub(super) fn yaml(self, host: usize) -> Value {
        let seeds: Vec<_> = (0..HOSTS.len()).map(|host| format!("{}:{STORAGE_PORT}", address(host))).collect();
        let mut yaml = json!({
            "cluster_name": "bench",
            "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
            // Seeds with fixed tokens can start at the same time.
            "initial_token": tokens(host).map(|token| token.to_string()).collect::<Vec<_>>().join(","),
            "seed_provider": [{
                "class_name": "org.apache.cassandra.locator.SimpleSeedProvider",
                "parameters": [{ "seeds": seeds.join(",") }],
            }],
            "listen_address": address(host),
            "rpc_address": address(host),
            "storage_port": STORAGE_PORT,
            "native_transport_port": CQL_PORT,
            "hints_directory": HINTS,
        });
        for (name, value) in self.settings().as_object().into_iter().flatten() {
            yaml[name] = value.clone();
        }
        yaml
    }

    pub(super) fn jvm_flags(self) -> Vec<String> {
        let heap = ["-Xms", "-Xmx"].map(|flag| format!("{flag}{}m", self.heap_mib));
        heap.into_iter().chain(JVM_FLAGS.split(' ').map(String::from)).collect()
    }

    /// Lists the settings for a report.
    pub(in super::super) fn describe(self) -> String {
        format!("{} {}", self.settings().to_string().replace('"', "").replace(',', ", "), self.jvm_flags().join(" "))
    }
}

/// Returns the JVM's last arguments, which start the node in `folder`.
pub(super) fn launch_arguments(folder: &Path) -> impl Iterator<Item = String> {
    let opens = OPENED.split(' ').map(|package| format!("--add-opens={package}=ALL-UNNAMED"));
    opens.chain([
        format!("-Dcassandra.config=file://{}", folder.join(YAML).display()),
        format!("-Dcassandra-rackdc.properties=file://{}", folder.join(RACK).display()),
        format!("-Dcassandra.storagedir={}", folder.display()),
        format!("-Dlogback.configurationFile={LOGBACK}"),
        // A killed JVM would leave its unpacked native libraries in the machine's temporary directory.
        format!("-Djava.io.tmpdir={}", folder.display()),
        "-XX:+ExitOnOutOfMemoryError".to_owned(),
        "-Dcassandra-foreground=yes".to_owned(),
        "org.apache.cassandra.service.CassandraDaemon".to_owned(),
    ])
}

/// Returns a host's tokens. The hosts take turns around the ring, at equal distances.
fn tokens(host: usize) -> impl Iterator<Item = i64> {
    let step = u64::MAX / (TOKENS * HOSTS.len()) as u64;
    (0..TOKENS).map(move |at| (i64::MIN + 1).wrapping_add_unsigned((at * HOSTS.len() + host) as u64 * step))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_share_the_ring_equally() {
        let mut ring: Vec<_> = (0..HOSTS.len()).flat_map(|host| tokens(host).map(move |token| (token, host))).collect();
        ring.sort_unstable();
        assert!(ring.iter().enumerate().all(|(at, (_, host))| *host == at % HOSTS.len()), "{ring:?}");
        assert!(ring.windows(2).all(|pair| pair[1].0.abs_diff(pair[0].0) == u64::MAX / 48), "{ring:?}");
    }

    #[test]
    fn the_node_and_the_report_have_the_chosen_fsync_policy() {
        let periodic = Tuning { heap_mib: 512, fsync_interval: Some(Duration::from_millis(10)) };
        assert!(
            periodic.yaml(0)["commitlog_sync"] == "periodic" && periodic.yaml(0)["commitlog_sync_period"] == "10ms"
        );
        assert!(["commitlog_sync_period:10ms", "-Xmx512m"].iter().all(|text| periodic.describe().contains(text)));
        let batch = Tuning { fsync_interval: None, ..periodic }.yaml(0);
        assert!(batch["commitlog_sync"] == "batch" && batch["commitlog_sync_period"].is_null());
    }
}
