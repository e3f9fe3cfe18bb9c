//! The public items of `tidewater::cli` at commit 20b9660.

mod root {
    use std::process::ExitCode;
    use tidewater::cli::{CliError, EXIT_ABSENT, EXIT_DONE, EXIT_FAILED, EXIT_UNKNOWN, EXIT_USAGE, main, print};
    use tidewater::client::ClientError;
    use tidewater::data::id::OpId;
    constants! {
        EXIT_DONE: u8; EXIT_FAILED: u8; EXIT_USAGE: u8; EXIT_UNKNOWN: u8; EXIT_ABSENT: u8;
    }
    enums! {
        CliError { Usage { message: String }, Failed { message: String }, Client { error: ClientError }, NotSent {
            error: Box<CliError>, op_id: OpId }, Io { what: String, error: std::io::Error } };
    }
    signatures! {
        [A: Into<String>] CliError::usage(A) -> CliError;
        [A: Into<String>] CliError::failed(A) -> CliError;
        [A: Into<String>] CliError::io(A);
        CliError::exit_code(&CliError) -> u8;
        print(&str) -> Result<(), CliError>;
        main() -> ExitCode;
    }
}

mod args {
    use bytes::Bytes;
    use clap_complete::Shell;
    use std::ffi::OsString;
    use std::path::PathBuf;
    use std::time::Duration;
    use tidewater::cli::args::faults::FaultsArgs;
    use tidewater::cli::args::keys::KeysVerb;
    use tidewater::cli::args::sim::SimArgs;
    use tidewater::cli::args::start::{DemoArgs, DevArgs, NodeArgs};
    use tidewater::cli::args::tls::TlsArgs;
    use tidewater::cli::args::{
        BenchArgs, Cli, CompletionsArgs, ConnectArgs, ConsistencyArgs, ExportArgs, ImportArgs, Output, ReadArgs,
        RequestArgs, ScrubArgs, StatusArgs, StatusWait, Verb, duration, host_port,
    };
    use tidewater::data::consistency::{Consistency, Level};
    use tidewater::data::id::OpId;
    structs! {
        Cli { verb: Verb };
        ConnectArgs { connect: Vec<String>, zone: Option<String>, tls_dir: PathBuf, timeout: Duration, output: Output };
        RequestArgs { connect: ConnectArgs, consistency: ConsistencyArgs, explain: bool, op_id: Option<OpId> };
        ReadArgs { read: Option<Level>, owners: bool };
        ConsistencyArgs { reads: ReadArgs, write: Option<Level>, durable: Option<Level>, zones: Option<u8> };
        StatusArgs { connect: ConnectArgs, wait: Option<StatusWait> };
        ScrubArgs { connect: ConnectArgs, wait: Duration };
        ImportArgs { paths: Vec<PathBuf>, prefix: String, concurrency: u16, journal: Option<PathBuf>, afresh: bool,
            retries: u32, quiet: bool, connect: ConnectArgs, consistency: ConsistencyArgs };
        ExportArgs { out: Option<PathBuf>, prefix: Option<Bytes>, concurrency: u16, quiet: bool, connect: ConnectArgs,
            reads: ReadArgs };
        BenchArgs { words: Vec<OsString> };
        CompletionsArgs { shell: Shell };
    }
    enums! {
        Verb { Dev(DevArgs), Node(NodeArgs), Status(StatusArgs), Scrub(ScrubArgs), Faults(FaultsArgs), Keys(KeysVerb),
            Import(ImportArgs), Export(ExportArgs), Tls(TlsArgs), Demo(DemoArgs), Sim(SimArgs), Bench(BenchArgs),
            Completions(CompletionsArgs) };
        Output { Text, Json };
        StatusWait { Up, Level };
    }
    signatures! {
        ReadArgs::consistency(&ReadArgs) -> Consistency;
        ConsistencyArgs::consistency(&ConsistencyArgs) -> Consistency;
        duration(&str) -> Result<Duration, String>;
        host_port(&str) -> Result<String, String>;
    }
}

mod args_faults {
    use std::time::Duration;
    use tidewater::cli::args::ConnectArgs;
    use tidewater::cli::args::faults::{
        ClockArgs, CutArgs, DelayArgs, FaultsArgs, FaultsVerb, HealArgs, Nodes, NodesArgs, PauseArgs, ReorderArgs,
        ShareArgs, ShowArgs, SidesArgs,
    };
    structs! {
        FaultsArgs { verb: FaultsVerb };
        SidesArgs { one_way: bool, lasting: Option<Duration>, connect: ConnectArgs };
        CutArgs { left: Nodes, right: Nodes, sides: SidesArgs };
        DelayArgs { left: Nodes, right: Nodes, delay: Duration, jitter: Option<Duration>, sides: SidesArgs };
        ShareArgs { left: Nodes, right: Nodes, share_ppm: u32, sides: SidesArgs };
        ReorderArgs { left: Nodes, right: Nodes, jitter: Duration, sides: SidesArgs };
        NodesArgs { nodes: Nodes, connect: ConnectArgs };
        PauseArgs { nodes: NodesArgs, lasting: Duration };
        ClockArgs { nodes: NodesArgs, offset_ms: i64, lasting: Option<Duration> };
        HealArgs { nodes: Option<Nodes>, connect: ConnectArgs };
        ShowArgs { connect: ConnectArgs };
    }
    enums! {
        FaultsVerb { Cut(CutArgs), Delay(DelayArgs), Loss(ShareArgs), Duplicate(ShareArgs), Reorder(ReorderArgs),
            Pause(PauseArgs), Kill(NodesArgs), Wipe(NodesArgs), Clock(ClockArgs), Heal(HealArgs), Show(ShowArgs) };
    }
    signatures! {
        FaultsVerb::connect(&FaultsVerb) -> &ConnectArgs;
        Nodes(Vec<String>) -> Nodes;
    }
}

mod args_keys {
    use bytes::Bytes;
    use std::path::PathBuf;
    use std::time::Duration;
    use tidewater::cli::args::RequestArgs;
    use tidewater::cli::args::keys::{
        DelArgs, ExpireArgs, FieldsArgs, FlagArgs, FlagState, GetArgs, HsetArgs, IncrArgs, KeyArgs, KeysVerb,
        MembersArgs, PutArgs, SiblingsArgs, SiblingsPutArgs, SiblingsVerb,
    };
    use tidewater::data::decimal::Decimal;
    use tidewater::data::id::OpId;
    structs! {
        KeyArgs { key: Bytes, request: RequestArgs };
        GetArgs { key: Bytes, raw: bool, request: RequestArgs };
        PutArgs { key: Bytes, value: Option<Bytes>, file: Option<PathBuf>, expire: Option<Duration>, keep_ttl: bool,
            if_absent: bool, if_present: bool, request: RequestArgs };
        DelArgs { keys: Vec<Bytes>, request: RequestArgs };
        ExpireArgs { key: Bytes, after: Option<Duration>, never: bool, request: RequestArgs };
        IncrArgs { key: Bytes, by: Decimal, request: RequestArgs };
        MembersArgs { key: Bytes, members: Vec<Bytes>, request: RequestArgs };
        HsetArgs { key: Bytes, pairs: Vec<Bytes>, if_absent: bool, request: RequestArgs };
        FieldsArgs { key: Bytes, fields: Vec<Bytes>, request: RequestArgs };
        SiblingsArgs { verb: SiblingsVerb };
        SiblingsPutArgs { key: Bytes, value: Bytes, context: Option<Bytes>, request: RequestArgs };
        FlagArgs { key: Bytes, state: Option<FlagState>, request: RequestArgs };
    }
    enums! {
        KeysVerb { Where(KeyArgs), Explain(KeyArgs), Get(GetArgs), Put(PutArgs), Del(DelArgs), Exists(KeyArgs),
            Ttl(KeyArgs), Expire(ExpireArgs), Incr(IncrArgs), Decr(IncrArgs), Sadd(MembersArgs), Srem(MembersArgs),
            Smembers(KeyArgs), Sismember(MembersArgs), Hset(HsetArgs), Hget(FieldsArgs), Hgetall(KeyArgs),
            Hdel(FieldsArgs), Siblings(SiblingsArgs), Flag(FlagArgs) };
        SiblingsVerb { Get(KeyArgs), Put(SiblingsPutArgs) };
        FlagState { On, Off };
    }
    signatures! {
        KeysVerb::request(&KeysVerb) -> &RequestArgs;
        KeysVerb::change_id(&KeysVerb) -> Option<OpId>;
    }
}

mod args_sim {
    use std::time::Duration;
    use tidewater::cli::args::Output;
    use tidewater::cli::args::sim::SimArgs;
    use tidewater::node::planted::Planted;
    use tidewater::sim::plan::Aim;
    constants! {
        SimArgs::HURT: Duration;
    }
    structs! {
        SimArgs { seed: Option<u64>, seeds: std::ops::Range<u64>, jobs: Option<u16>, first: bool, trace: bool,
            shrink: bool, tries: u64, aim: Aim, plant: Option<Planted>, hurt: Duration, output: Output };
    }
}

mod args_start {
    use std::path::PathBuf;
    use std::time::Duration;
    use tidewater::cli::args::start::{DemoArgs, DevArgs, NodeArgs};
    structs! {
        DevArgs { nodes: Option<u16>, data: PathBuf, resp_port: Option<u16>, quic_port: Option<u16>,
            http_port: Option<u16>, replicas: Option<u8>, zones: Option<u16>, restart: Option<u16>, allow_faults: bool,
            ready_timeout: Duration };
        NodeArgs { config: PathBuf, overrides: Vec<String>, allow_faults: bool, check: bool, probe: bool };
        DemoArgs { data: PathBuf, from: Vec<PathBuf>, files: u32, resp_port: u16, quic_port: u16, http_port: u16,
            keep: bool };
    }
}

mod args_tls {
    use std::path::PathBuf;
    use tidewater::cli::args::Output;
    use tidewater::cli::args::tls::{TlsArgs, TlsInitArgs, TlsIssueArgs, TlsRole, TlsShowArgs, TlsVerb};
    structs! {
        TlsArgs { verb: TlsVerb };
        TlsInitArgs { dir: PathBuf, cluster: String, days: u32 };
        TlsIssueArgs { dir: PathBuf, name: String, role: TlsRole, hosts: Vec<String>, out: Option<PathBuf>, days: u32,
            force: bool };
        TlsShowArgs { dir: PathBuf, output: Output };
    }
    enums! {
        TlsVerb { Init(TlsInitArgs), Issue(TlsIssueArgs), Show(TlsShowArgs) };
        TlsRole { Node, Client };
    }
}

mod bench {
    use std::process::ExitCode;
    use tidewater::cli::CliError;
    use tidewater::cli::args::BenchArgs;
    use tidewater::cli::bench::run;
    signatures! {
        run(BenchArgs) -> Result<ExitCode, CliError>;
    }
}

mod completions {
    use std::process::ExitCode;
    use tidewater::cli::CliError;
    use tidewater::cli::args::CompletionsArgs;
    use tidewater::cli::completions::run;
    signatures! {
        run(CompletionsArgs) -> Result<ExitCode, CliError>;
    }
}

mod config {
    use std::path::Path;
    use tidewater::cli::CliError;
    use tidewater::cli::config::{Loaded, load, parse, settings};
    use tidewater::cli::settings::{ConfigError, Meaning};
    use tidewater::host::options::NodeConfig;
    structs! {
        Loaded { config: NodeConfig, meanings: Vec<Meaning>, warnings: Vec<String> };
    }
    signatures! {
        load(&Path, &[(String, String)], &[String]) -> Result<Loaded, CliError>;
        parse(&str, &str, &Path, &[(String, String)], &[String]) -> Result<Loaded, ConfigError>;
        settings() -> Vec<String>;
    }
}

mod connect {
    use std::path::Path;
    use tidewater::cli::CliError;
    use tidewater::cli::args::{ConnectArgs, RequestArgs};
    use tidewater::cli::connect::{AUTHORITY, FRAME_BYTES_MAX, connect, for_request, identity};
    use tidewater::client::Client;
    use tidewater::data::consistency::Consistency;
    use tidewater::net::tls::Identity;
    constants! {
        AUTHORITY: &str; FRAME_BYTES_MAX: usize;
    }
    signatures! {
        for_request(&RequestArgs).awaited() -> Result<Client, CliError>;
        connect(&ConnectArgs, Consistency).awaited() -> Result<Client, CliError>;
        identity(&Path) -> Result<Identity, CliError>;
    }
}

mod demo {
    use std::path::Path;
    use std::process::ExitCode;
    use tidewater::cli::CliError;
    use tidewater::cli::args::start::DemoArgs;
    use tidewater::cli::demo::{hand_over, run};
    signatures! {
        run(DemoArgs).awaited() -> Result<ExitCode, CliError>;
        hand_over(&Path) -> Result<(), CliError>;
    }
}

mod dev {
    use std::path::PathBuf;
    use std::process::ExitCode;
    use tidewater::cli::CliError;
    use tidewater::cli::args::start::DevArgs;
    use tidewater::cli::dev::{StopSignals, own_program, run};
    signatures! {
        run(DevArgs).awaited() -> Result<ExitCode, CliError>;
        own_program() -> Result<PathBuf, CliError>;
        StopSignals::listen() -> Result<StopSignals, CliError>;
        StopSignals::received(&mut StopSignals).awaited();
    }
}

mod explain {
    use std::process::ExitCode;
    use tidewater::cli::CliError;
    use tidewater::cli::args::keys::KeyArgs;
    use tidewater::cli::explain::run;
    use tidewater::client::Client;
    signatures! {
        run(&Client, &KeyArgs).awaited() -> Result<ExitCode, CliError>;
    }
}

mod export {
    use std::process::ExitCode;
    use tidewater::cli::CliError;
    use tidewater::cli::args::ExportArgs;
    use tidewater::cli::export::run;
    signatures! {
        run(ExportArgs).awaited() -> Result<ExitCode, CliError>;
    }
}

mod faults {
    use std::process::ExitCode;
    use tidewater::cli::CliError;
    use tidewater::cli::args::faults::FaultsArgs;
    use tidewater::cli::faults::run;
    signatures! {
        run(FaultsArgs).awaited() -> Result<ExitCode, CliError>;
    }
}

mod faults_words {
    use serde_json::Value;
    use tidewater::cli::faults::words::{counts, json, lines, offset, share};
    use tidewater::wire::fault::FaultStatus;
    signatures! {
        lines(&FaultStatus) -> Vec<String>;
        counts(&FaultStatus) -> Option<String>;
        json(&FaultStatus) -> Value;
        share(u32) -> String;
        offset(i64) -> String;
    }
}

mod import {
    use std::process::ExitCode;
    use tidewater::cli::CliError;
    use tidewater::cli::args::ImportArgs;
    use tidewater::cli::import::run;
    signatures! {
        run(ImportArgs).awaited() -> Result<ExitCode, CliError>;
    }
}

mod import_sources {
    use bytes::Bytes;
    use std::path::{Path, PathBuf};
    use tidewater::cli::CliError;
    use tidewater::cli::import::sources::{
        JOURNAL_NAME, LINE_BYTES_MAX, Line, files, has_lines, is_ndjson, key_of, read_line, walk,
    };
    use tokio::io::AsyncBufRead;
    constants! {
        JOURNAL_NAME: &str; LINE_BYTES_MAX: u64;
    }
    enums! {
        Line { Text(Vec<u8>), TooLong(u64), End };
    }
    signatures! {
        is_ndjson(&Path) -> bool;
        has_lines(&Path) -> Result<bool, CliError>;
        walk(PathBuf).item() -> Result<PathBuf, (PathBuf, std::io::Error)>;
        files(&Path, Option<&Path>).item() -> Result<PathBuf, (PathBuf, std::io::Error)>;
        key_of(&str, &Path) -> Bytes;
        [A: AsyncBufRead + Unpin] read_line(&mut (A), u64).awaited() -> std::io::Result<Line>;
    }
}

mod journal {
    use std::path::Path;
    use tidewater::cli::CliError;
    use tidewater::cli::journal::{Before, Ending, Errand, ItemId, Journal, retire};
    use tidewater::data::id::OpId;
    structs! {
        Before { items: u64, written_ms: u64 };
    }
    enums! {
        Ending { Open, Settled, Forgotten };
    }
    signatures! {
        ItemId::new(&[u8], &[u8]) -> ItemId;
        Errand::next_step(&Errand) -> u32;
        Errand::is_first(&Errand) -> bool;
        Journal::open(&Path, bool) -> Result<Journal, CliError>;
        Journal::path(&Journal) -> &Path;
        Journal::before(&Journal) -> Option<Before>;
        Journal::knows_more(&Journal) -> bool;
        Journal::take_up(&Journal, ItemId) -> Option<Errand>;
        Journal::name(&Journal, &mut Errand, u32, OpId).awaited() -> Result<(OpId, bool), CliError>;
        Journal::note_first(&Journal, &mut Errand).awaited() -> Result<(), CliError>;
        Journal::void_first(&Journal, &Errand).awaited() -> Result<(), CliError>;
        Journal::note_refused(&Journal, &Errand, u32).awaited() -> Result<(), CliError>;
        Journal::note_done(&Journal, &Errand).awaited() -> Result<(), CliError>;
        Journal::forget_unmet(&Journal).awaited() -> Result<(), CliError>;
        Journal::close(Journal, Ending) -> Result<u64, CliError>;
        retire(&Path, bool) -> Result<(), CliError>;
    }
}

mod keys {
    use std::process::ExitCode;
    use tidewater::cli::CliError;
    use tidewater::cli::args::keys::KeysVerb;
    use tidewater::cli::keys::run;
    signatures! {
        run(KeysVerb).awaited() -> Result<ExitCode, CliError>;
    }
}

mod local {
    use std::path::{Path, PathBuf};
    use std::time::Duration;
    use tidewater::cli::CliError;
    use tidewater::cli::local::{LocalCluster, LocalEvent, LocalNode, Plan, Wish, restart, restart_command};
    use tidewater::cli::process::Signal;
    structs! {
        Plan { nodes: u16, resp_port: u16, quic_port: u16, http_port: u16, replicas: u8, zones: u16 };
        Wish { nodes: Option<u16>, resp_port: Option<u16>, quic_port: Option<u16>, http_port: Option<u16>,
            replicas: Option<u8>, zones: Option<u16>, allow_faults: bool };
    }
    fields! {
        LocalNode { number: u16, name: String, config: PathBuf, store: PathBuf, log: PathBuf, resp: String,
            quic: String, http: String };
        LocalCluster { data: PathBuf, plan: Plan, allow_faults: bool };
    }
    enums! {
        LocalEvent { Ended { number: u16, name: String, how: String, log_tail: Vec<String> }, Back { name: String,
            pid: u32 } };
    }
    signatures! {
        LocalNode::pid(&LocalNode) -> Option<u32>;
        LocalNode::is_open(&LocalNode) -> bool;
        LocalCluster::open(&Path, &Wish, PathBuf) -> Result<LocalCluster, CliError>;
        LocalCluster::nodes(&LocalCluster) -> &[LocalNode];
        LocalCluster::addresses(&LocalCluster) -> Vec<String>;
        LocalCluster::tls_dir(&LocalCluster) -> PathBuf;
        LocalCluster::start_all(&mut LocalCluster, Duration).awaited() -> Result<(), CliError>;
        LocalCluster::start(&mut LocalCluster, u16, Duration).awaited() -> Result<(), CliError>;
        LocalCluster::signal(&LocalCluster, u16, Signal) -> Result<(), CliError>;
        LocalCluster::poll(&mut LocalCluster) -> Vec<LocalEvent>;
        LocalCluster::is_running(&LocalCluster) -> bool;
        LocalCluster::stop_all(&mut LocalCluster, Duration).awaited() -> Vec<String>;
        restart_command(&Path, u16, bool) -> String;
        restart(&Path, u16, &Path, bool, Duration).awaited() -> Result<u32, CliError>;
    }
}

mod log {
    use std::process::ExitCode;
    use tidewater::cli::CliError;
    use tidewater::cli::log::Log;
    signatures! {
        Log::start(&str) -> Result<Log, CliError>;
        Log::end(Log, Result<ExitCode, CliError>) -> ExitCode;
    }
}

mod ndjson {
    use bytes::Bytes;
    use tidewater::cli::ndjson::{Item, Part, Step};
    use tidewater::data::decimal::Decimal;
    use tidewater::data::op::{Kind, Op};
    structs! {
        Item { key: Bytes, parts: Vec<Part>, mixes: bool, expire_at_ms: Option<u64> };
        Step { op: Op, once: bool, mixes: bool };
    }
    enums! {
        Part { String(Bytes), Counter(Decimal), Set(Vec<Bytes>), Hash(Vec<(Bytes, Bytes)>), Siblings(Vec<Bytes>),
            Flag(bool) };
    }
    signatures! {
        Item::parse(&str) -> Result<Item, String>;
        Item::line(&Item) -> String;
        Item::pieces(Item) -> Vec<Item>;
        Item::has_ended(&Item, u64) -> bool;
        Item::order_matters(&Item) -> bool;
        Item::counts(&Item) -> bool;
        Item::fits(&Item, Kind) -> bool;
        Item::shared_deadline(&Item) -> Option<u64>;
        Item::steps(&Item, Option<u64>) -> Vec<Step>;
        Part::is_empty(&Part) -> bool;
    }
}

mod node {
    use std::process::ExitCode;
    use tidewater::cli::CliError;
    use tidewater::cli::args::start::NodeArgs;
    use tidewater::cli::node::run;
    signatures! {
        run(NodeArgs) -> Result<ExitCode, CliError>;
    }
}

mod process {
    use std::path::{Path, PathBuf};
    use tidewater::cli::process::{FolderLock, ProcessId, ReadyFile, Signal, last_lines};
    structs! {
        ProcessId { pid: u32, started: u64 };
    }
    enums! {
        Signal { Terminate, Kill };
    }
    signatures! {
        ProcessId::own() -> Option<ProcessId>;
        ProcessId::of(u32) -> Option<ProcessId>;
        ProcessId::is_alive(ProcessId) -> bool;
        ProcessId::signal(ProcessId, Signal) -> std::io::Result<()>;
        ReadyFile::path(&Path) -> PathBuf;
        ReadyFile::write(&Path) -> std::io::Result<ReadyFile>;
        ReadyFile::read(&Path) -> Option<ProcessId>;
        FolderLock::take(&Path) -> std::io::Result<Option<FolderLock>>;
        last_lines(&Path, usize) -> Vec<String>;
    }
}

mod progress {
    use std::time::Duration;
    use tidewater::cli::progress::Progress;
    signatures! {
        Progress::new(&'static str, &'static str, Option<u64>, bool) -> Progress;
        Progress::advance(&Progress, u64);
        Progress::set_total(&Progress, u64);
        Progress::say(&Progress, &str);
        [A: FnOnce()] Progress::suspend(&Progress, A);
        Progress::items(&Progress) -> u64;
        Progress::bytes(&Progress) -> u64;
        Progress::elapsed(&Progress) -> Duration;
        Progress::finish(&Progress);
        Progress::rate(&Progress) -> String;
    }
}

mod render {
    use bytes::Bytes;
    use serde_json::Value;
    use std::time::Duration;
    use tidewater::cli::render::{
        Names, bytes, bytes_of_json, columns, count, counted, duration, hexadecimal, json_bytes, receipt, receipt_json,
        text,
    };
    use tidewater::client::Answer;
    use tidewater::data::consistency::{Consistency, Receipt};
    use tidewater::data::id::NodeId;
    use tidewater::ring::layout::Layout;
    signatures! {
        text(&[u8]) -> String;
        json_bytes(&[u8]) -> Value;
        bytes_of_json(&Value) -> Result<Bytes, String>;
        hexadecimal(&[u8]) -> String;
        Names(&'static Layout) -> Names;
        Names::name(&Names<'_>, NodeId) -> String;
        [T] receipt(&Answer<T>, bool, &Consistency, &Names) -> String;
        receipt_json(&Receipt, &Names) -> Value;
        columns(&[Vec<String>]) -> String;
        bytes(u64) -> String;
        duration(Duration) -> String;
        counted(u64, &str) -> String;
        count(u64) -> String;
    }
}

mod scrub {
    use std::process::ExitCode;
    use tidewater::cli::CliError;
    use tidewater::cli::args::ScrubArgs;
    use tidewater::cli::scrub::run;
    signatures! {
        run(ScrubArgs).awaited() -> Result<ExitCode, CliError>;
    }
}

mod settings {
    use std::net::SocketAddr;
    use std::path::{Path, PathBuf};
    use tidewater::cli::settings::{
        ConfigError, Kind, Meaning, Place, Problem, Raw, Reader, Section, address, fingerprints, level, level_or_none,
        listen, name, passwords, path, place_in, size, switch, text_kind, time_ms, whole,
    };
    use tidewater::data::consistency::Level;
    use tidewater::net::fingerprint::Fingerprint;
    use toml::de::{DeTable, DeValue};
    structs! {
        Problem { place: Place, field: String, message: String };
        ConfigError { origin: String, problems: Vec<Problem> };
        Meaning { field: String, value: String, place: Place };
    }
    enums! {
        Place { File { line: usize, column: usize }, Environment(String), Flag, Nowhere };
        Raw { Toml(&'static DeValue<'static>), Typed(&'static str) };
    }
    signatures! {
        Reader::new(&str, &'static str, &[(String, String)], &[String]) -> Reader<'static>;
        Reader::root(&Reader<'static>, Option<&'static DeTable<'static>>) -> Section<'static>;
        Reader::section(&mut Reader<'static>, &Section<'static>, &str) -> Section<'static>;
        Reader::sections(&mut Reader<'static>, &Section<'static>, &str) -> Vec<Section<'static>>;
        [T: 'static] Reader::or(&mut Reader<'static>, &Section<'static>, &str, Kind<T>, T) -> T;
        [T: 'static] Reader::required(&mut Reader<'static>, &Section<'static>, &str, Kind<T>) -> Option<T>;
        Reader::fault(&mut Reader<'static>, &str, String);
        Reader::alias(&mut Reader<'static>, &Section<'static>, &str);
        Reader::finish(Reader<'static>, &Section<'static>) -> Result<(Vec<Meaning>, Vec<String>), ConfigError>;
        Reader::known(&Reader<'static>) -> &[String];
        Reader::is_fine(&Reader<'static>) -> bool;
        place_in(&str, usize) -> Place;
        [T: TryFrom<u64> + std::fmt::Display + 'static] whole(u64, u64) -> Kind<T>;
        size(u64, u64) -> Kind<u64>;
        time_ms(u64, u64) -> Kind<u64>;
        switch() -> Kind<bool>;
        name() -> Kind<String>;
        address() -> Kind<String>;
        listen() -> Kind<SocketAddr>;
        level() -> Kind<Level>;
        level_or_none() -> Kind<Option<Level>>;
        path(&Path) -> Kind<PathBuf>;
        passwords() -> Kind<Vec<String>>;
        fingerprints() -> Kind<Vec<Fingerprint>>;
        [A: Fn(&str) -> bool + 'static] text_kind(A, &str) -> Kind<String>;
    }
}

mod sim {
    use std::process::ExitCode;
    use tidewater::cli::CliError;
    use tidewater::cli::args::sim::SimArgs;
    use tidewater::cli::sim::run;
    signatures! {
        run(SimArgs).awaited() -> Result<ExitCode, CliError>;
    }
}

mod stage {
    use std::path::Path;
    use std::time::Duration;
    use tidewater::cli::stage::{Act, Stage};
    signatures! {
        Stage::new() -> Stage;
        Stage::line(&Stage, &str);
        Stage::block(&Stage, &str);
        Stage::title(&Stage, &str);
        Stage::act(&Stage, &str, &str) -> Act<'_>;
        Stage::fact(&Stage, &str, &str);
        Stage::verdict(&Stage, &str, &str, bool);
        Stage::closing(&Stage, &Path, bool);
        Act::note(&Act<'_>, &str);
        Act::done(Act<'_>, &str);
        Act::end(Act<'_>);
        Act::failed(&Act<'_>, &str);
        Act::tick(&Act<'_>, &str, Duration);
    }
}

mod status {
    use std::process::ExitCode;
    use std::time::Duration;
    use tidewater::cli::CliError;
    use tidewater::cli::args::StatusArgs;
    use tidewater::cli::status::{Census, held_by, run};
    use tidewater::client::Client;
    use tidewater::ring::layout::Member;
    use tidewater::wire::status::{HeldStatus, NodeStatus};
    fields! {
        Census { layout: u64, nodes: Vec<(Member, Result<NodeStatus, String>)> };
    }
    signatures! {
        Census::take(&Client, Duration).awaited() -> Census;
        Census::is_well(&Census) -> bool;
        Census::is_level(&Census) -> bool;
        Census::behind(&Census) -> Option<u64>;
        Census::text(&Census) -> String;
        held_by(&HeldStatus) -> String;
        run(StatusArgs).awaited() -> Result<ExitCode, CliError>;
    }
}

mod tls {
    use std::path::Path;
    use std::process::ExitCode;
    use tidewater::cli::CliError;
    use tidewater::cli::args::tls::TlsArgs;
    use tidewater::cli::tls::{Bearer, create_authority, issue_certificate, open_authority, run};
    use tidewater::net::tls::{ClusterAuthority, Role};
    structs! {
        Bearer { name: &'static str, role: Role, hosts: &'static [String], days: u32 };
    }
    signatures! {
        run(TlsArgs) -> Result<ExitCode, CliError>;
        create_authority(&Path, &str, u32) -> Result<ClusterAuthority, CliError>;
        open_authority(&Path) -> Result<ClusterAuthority, CliError>;
        issue_certificate(&ClusterAuthority, &Path, Bearer, bool) -> Result<(), CliError>;
    }
}

mod words {
    use bytes::Bytes;
    use std::path::{Path, PathBuf};
    use tidewater::cli::CliError;
    use tidewater::cli::words::{Text, collect, source_of};
    structs! {
        Text { root: PathBuf, name: String, content: Bytes, words: Vec<(String, i64)> };
    }
    signatures! {
        collect(&[PathBuf], usize) -> Result<Vec<Text>, CliError>;
        source_of(&[Text]) -> &Path;
    }
}
