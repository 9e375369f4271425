//! How the program is started and ended, with which rights, and what operators are told when that fails.

use super::{Files, NODES, PATH, program};
use quorate_blobs::proto::{Blob, GetRequest, blobs_client::BlobsClient};
use quorate_test_rig::{Cluster, binary, http, needs, ports, run, until, with};
use rustix::process::{Signal, kill_process};
use std::{env, fs, process::Command};

const AS_NOBODY: &str = "setpriv --reuid=65534 --regid=65534 --clear-groups --pdeathsig=keep";
/// As in a container. The kernel then refuses a new `/proc` in a user namespace, so only `fusermount3` is left.
const MASK_PROC: &str = "mount --bind /dev/null /proc/version";
const START_DAEMON: &str = "sh:setsid sleep 600 >/dev/null 2>&1 &";

fn words(line: &str) -> Vec<String> {
    shlex::split(line).unwrap()
}

impl Files {
    /// Runs a test in a mount namespace, on a site that any user can run. `wrapper` comes before each sidecar's command.
    fn in_mount_namespace(wrapper: &str, test: impl FnOnce(Self)) {
        needs::root();
        needs::mount_namespace(|| test(Self::for_any_user(wrapper)));
    }

    fn for_any_user(wrapper: &str) -> Self {
        let mut files = Self::new(&[]);
        files.shell(&format!(
            "chmod 777 . ..; mkdir dev; mount -t tmpfs none dev; mknod -m 666 dev/fuse c 10 229; mount --bind dev/fuse /dev/fuse
             touch quorate program-copy; mount --bind {:?} quorate; mount --bind {:?} program-copy",
binary(),
            env::current_exe().unwrap()
        ));
        files.binary = words(&format!("{wrapper} ./quorate"));
        files.command = program::command("./program-copy".as_ref());
        files
    }

    fn shell(&self, script: &str) {
        let status = Command::new("sh").args(["-ec", script]).current_dir(self.site.path("")).status().unwrap();
        assert!(status.success(), "{script}");
    }

    /// What a script prints that the program runs.
    fn output(&self, script: &str) -> String {
        self.write(&format!("sh:({script}) >$BLOBS_DIR/output"));
        self.read("output").unwrap()
    }

    fn until_logged(&self, text: &str) {
        until(text, || NODES.iter().any(|node| self.log(node).contains(text)));
    }

    fn assert_refuses_to_start(&self, cause: &str) {
        let output = self.sidecar_command("g1").output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && errors.contains(cause) && !errors.contains("hunter2"), "{errors}");
    }

    fn has_mount(&self, node: &str) -> bool {
        fs::read_to_string("/proc/self/mounts").unwrap().contains(self.site.path(node).to_str().unwrap())
    }
}

#[test]
fn wrong_flags_and_placeholders_are_refused_by_name() {
    for (flags, cause) in [
        ("--files", "COMMAND"),
        ("--files -- true {listen} hunter2", "no {dir}"),
        ("--files -- true {dir} {port} hunter2{data}", "{data} is unknown"),
        ("--files --service=unix:///s -- true", "--service"),
        ("--files --write-size=1 -- true", "--write-size"),
        ("--files --export=a --import=b --remove=c -- true", "--export"),
        ("--files --long=Watch -- true", "--long"),
        ("--files --settle=0s -- true", "1ms to 1m"),
        ("--service=unix:///s --fsync=wait", "--fsync"),
        ("-- true", "--service"),
    ] {
        let line = format!("sidecar --name=g1 --listen=127.0.0.1:0 --data=/dev/null/data {flags}");
        let (code, _, errors) = run(&line.split(' ').collect::<Vec<_>>());
        assert!(code == 2 && errors.contains(cause) && !errors.contains("hunter2"), "{flags}: {errors}");
    }
}

#[test]
fn init_writes_a_cluster_that_replicates_files() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().display();
    let line =
        format!("init --hosts=127.0.0.1,127.0.0.2 --database=postgres://q@localhost/q --out={out} --files -- server");
    let (_, said, errors) = run(&line.split(' ').chain(["{dir}", "{port}"]).collect::<Vec<_>>());
    assert!(said.contains("--files -- server '{dir}'") && !said.contains("--service"), "{said}{errors}");
    let file = format!("{out}/hosts/127.0.0.1/quorate.toml");
    assert!(fs::read_to_string(&file).unwrap().contains("default_path = \"main\""));
    assert_eq!(run(&["config", "check", &file]).0, 0);
}

#[test]
fn a_missing_program_missing_rights_and_missing_fuse_are_named_at_the_start() {
    Files::in_mount_namespace(AS_NOBODY, |mut files| {
        files.command = words("./missing {dir} {listen} hunter2");
        files.assert_refuses_to_start("\"./missing\" cannot be started: No such file");
        files.command[0] = "missing".to_owned();
        files.assert_refuses_to_start("not in $PATH");
        files.command[0] = "true".to_owned();
        files.shell("chmod 600 dev/fuse");
        files.assert_refuses_to_start("/dev/fuse: Permission denied");
        files.shell("mkdir empty; mount -t tmpfs none empty; cp -a /dev/null empty; mount --bind empty /dev");
        files.assert_refuses_to_start("--files needs FUSE");
    });
}

/// Kills each of the primary's keepers, then its sidecar, and then all of them at once.
fn assert_sigkill_leaves_nothing(files: &mut Files, has_namespaces: bool) {
    for keeper in [0, 1] {
        files.write(START_DAEMON);
        let node = files.primary();
        let former = [files.programs(node), files.processes(node, "sleep")].concat();
        kill_process(files.processes(node, "quorate-keeper")[keeper], Signal::KILL).unwrap();
        until("the run's processes end", || !files.processes(node, "").iter().any(|process| former.contains(process)));
    }
    for with_keepers in [false, true] {
        files.write(START_DAEMON);
        files.site.until_in_sync("s1");
        let node = files.primary();
        let key = format!("unreadable:{with_keepers}");
        files.write(&key);
        files.signal(node, Signal::STOP);
        for signal in [Signal::STOP, Signal::KILL].into_iter().filter(|_| with_keepers) {
            for keeper in files.processes(node, "quorate-keeper") {
                _ = kill_process(keeper, signal);
            }
        }
        files.kill(node);
        until("the program ends", || files.programs(node).is_empty());
        if has_namespaces || !with_keepers {
            until("nothing is left", || files.processes(node, "").is_empty() && !files.has_mount(node));
        }
        files.assert_written_once(&key);
        files.sidecar(node);
        until("the start has cleaned up", || files.processes(node, "sleep").is_empty() && !files.has_mount(node));
    }
}

#[test]
fn sigkill_leaves_no_process_and_no_mount() {
    Files::in_mount_namespace("", |mut files| {
        files.start_all();
        assert_sigkill_leaves_nothing(&mut files, true);
    });
}

fn with_fusermount(test: impl FnOnce(Files)) {
    needs::command("fusermount3", &["fusermount3", "-V"]);
    Files::in_mount_namespace(AS_NOBODY, |mut files| {
        files.shell(MASK_PROC);
        files.start_all();
        files.until_logged("mounts use fusermount3");
        test(files);
    });
}

#[test]
fn with_fusermount_sigkill_leaves_nothing_that_outlives_the_next_start() {
    with_fusermount(|mut files| {
        assert_sigkill_leaves_nothing(&mut files, false);
    });
}

#[test]
fn a_write_to_the_bare_mount_point_is_not_acknowledged() {
    with_fusermount(|files| {
        let directory = files.output("echo $BLOBS_DIR");
        files.shell(&format!("umount --lazy --no-canonicalize {directory}"));
        // The router retries it in the next run.
        let is_acknowledged = files.put("sh:chmod 700 $BLOBS_DIR; printf late >$BLOBS_DIR/late", b"").is_ok();
        files.until_logged("was unmounted");
        assert!(files.read("late").is_some() || !is_acknowledged);
    });
}

#[test]
fn the_program_has_the_same_directory_and_neither_privileges_nor_credentials_however_the_sidecar_mounts() {
    Files::in_mount_namespace("", |mut files| {
        let with_capability = format!("{AS_NOBODY} --inh-caps=+sys_admin --ambient-caps=+sys_admin");
        files.start_all();
        for (wrapper, flags, owner, user) in [
            ("", "", 0, 0),
            ("", "--user=1234:1234", 0, 1234),
            ("setpriv --bounding-set=-all,+sys_admin", "", 0, 0),
            (with_capability.as_str(), "", 65534, 65534),
            (AS_NOBODY, "", 65534, 65534),
        ] {
            NODES.into_iter().for_each(|node| files.kill(node));
            files.shell(&format!("chown -R {owner} g1 g2 g3"));
            files.binary = words(&format!("env QUORATE_TOKEN=hunter2 {wrapper} ./quorate"));
            files.flags = words(flags);
            for node in NODES {
                files.sidecar(node);
            }
            let said = files.output("echo $BLOBS_DIR $QUORATE_PATH $QUORATE_TOKEN $(id -u) $(stat -c %u $BLOBS_DIR)");
            assert_eq!(said, format!("/quorate-files {PATH} {user} {user}\n"), "{wrapper} {flags}");
            files.write("sh:! mount -t tmpfs none $BLOBS_DIR");
            assert!(!files.output("ls -l /proc/$$/fd").contains("socket:"));
        }
    });
}

#[test]
fn a_program_that_crashes_or_freezes_is_restarted_with_its_data_and_after_start_runs_before_calls() {
    let after_start = "--after-start=sh -c 'sleep 0.2; printf {listen} >{dir}/address'";
    let files = Files::start(&["--hang-timeout=2s", after_start]);
    for (signal, cause) in [(Signal::KILL, "the program has ended with signal: 9"), (Signal::STOP, "--hang-timeout")] {
        let node = files.primary();
        let former = files.programs(node)[0];
        kill_process(former, signal).unwrap();
        files.until_logged(cause);
        assert_eq!(files.read("address").unwrap(), files.output("printf $BLOBS_LISTEN"));
        files.assert_written_once("first");
        assert!(!files.programs(node).contains(&former));
    }
}

#[test]
fn a_start_that_fails_on_an_unsupported_operation_is_reported_and_fails_no_liveness_probe() {
    let mut files = Files::new(&["--after-start=mknod {dir}/pipe p"]);
    files.start_all();
    files.site.until_says("s1", "status", "--after-start has ended with exit status: 1");
    files.site.until_says("s1", "status", "pipe");

    files.kill("g1");
    let probes = files.site.address("g9");
    files.flags.push(format!("--probes={probes}"));
    files.sidecar("g1");
    assert!(http::get(probes, "/livez").unwrap().contains(" 200 "));
}

#[test]
fn with_fsync_wait_a_write_is_replicated_when_fsync_returns() {
    // Without the fsync no cut would begin, because the call never ends.
    let mut files = Files::start(&["--fsync=wait", "--settle=1m"]);
    let primary = files.primary();
    let script = "sh:[ ! -e done ]; printf synced >$BLOBS_DIR/synced; sync $BLOBS_DIR/synced; touch done; sleep 600";
    let mut client = files.client();
    files
        .site
        .runtime
        .spawn(async move { client.put(super::request(Blob { key: script.into(), data: vec![] })).await });
    until("fsync returns", || files.site.path("done").exists());
    files.kill(primary);
    files.assert_written_once("synced");
}

#[test]
fn full_disks_are_named_and_lose_nothing() {
    Files::in_mount_namespace("", |mut files| {
        files.shell("for node in g1 g2 g3; do mkdir $node; mount -t tmpfs -o size=128m none $node; done");
        files.start_all();
        files.write("before");
        // 16 MiB are the sidecar's reserve.
        files.put("sh:test $(df -m --output=avail $BLOBS_DIR | tail -1) -le 112", b"").unwrap();
        files.shell("for node in g1 g2 g3; do ! cat /dev/zero >$node/ballast; done");

        let data = "x".repeat(1 << 20);
        let mut request = super::request(Blob { key: "during".into(), data: data.clone().into() });
        request.set_timeout(std::time::Duration::from_secs(2));
        let is_acknowledged = files.site.runtime.block_on(files.client().put(request)).is_ok();
        files.site.until_says("s1", "status", "No space left on device");

        files.shell("rm g?/ballast");
        until("writes succeed again", || files.put("after", b"").is_ok());
        files.assert_written_once("before");
        assert!(!is_acknowledged || files.read("during") == Some(data));
    });
}

#[test]
fn dev_serves_calls_that_name_no_repository_and_fails_over() {
    needs::fuse();
    let command = program::command(&env::current_exe().unwrap());
    let arguments = ["--supervisors=1", "--files", "--"].into_iter().chain(command.iter().map(String::as_str));
    let cluster = Cluster::launch(&[], &arguments.collect::<Vec<_>>());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut client = runtime.block_on(BlobsClient::connect(format!("http://{}", cluster.router(0)))).unwrap();
    runtime.block_on(client.put(Blob { key: "a".into(), data: b"b".into() })).unwrap();

    let primary = cluster.ask(&["primary", PATH]).1[..2].to_owned();
    let (_, said, errors) = cluster.run(&["dev", "kill", &primary]);
    assert!(said.contains("The program serves on"), "{said}{errors}");
    assert_eq!(runtime.block_on(client.get(GetRequest { key: "a".into() })).unwrap().into_inner().data, b"b");
    assert_eq!(cluster.run(&["dev", "restart", &primary]).0, 0);

    let directory = cluster.folder();
    let port = format!("--port={}", cluster.port);
    assert_eq!(cluster.interrupt(), Some(0));
    assert!(!directory.exists());

    // A program that does not start, on the ports that are still reserved.
    let sockets = tempfile::tempdir().unwrap();
    let script = "echo unknown flag >&2; exit 3";
    let arguments = ["dev", &port, "--supervisors=1", "--files", "--", "sh", "-c", script, "{dir}", "{port}"];
    let (code, _, errors) = with(&[("XDG_RUNTIME_DIR", sockets.path().to_str().unwrap())], &arguments);
    assert!(code == 1 && errors.contains("exit status: 3") && errors.contains("unknown flag"), "{errors}");

    let arguments = ["dev", &port, "--reads=Get", "--files", "--", "true", "{dir}", "{port}"];
    let (_, _, errors) = with(&[("XDG_RUNTIME_DIR", sockets.path().to_str().unwrap())], &arguments);
    assert!(errors.contains("s1 did not start") && errors.contains("router.reads"), "{errors}");
}

#[test]
fn dev_ends_with_the_cause_if_its_sidecars_cannot_mount() {
    needs::fuse();
    needs::mount_namespace(|| {
        assert!(Command::new("mount").args(["--bind", "/dev/null", "/dev/fuse"]).status().unwrap().success());
        let sockets = tempfile::tempdir().unwrap();
        let port = format!("--port={}", ports::reserve_block());
        let arguments = ["dev", &port, "--supervisors=1", "--files", "--", "true", "{dir}", "{port}"];
        let (code, _, errors) = with(&[("XDG_RUNTIME_DIR", sockets.path().to_str().unwrap())], &arguments);
        assert!(code == 1 && errors.contains("--files cannot mount"), "{errors}");
    });
}
