//! What a daemon reports to the service manager that has started it.

use std::os::unix::net::UnixDatagram;

use lab::{DEADLINE, eccluster, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

#[test]
fn service_manager_follows_a_daemon() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    std::fs::create_dir_all(path("conf/default")).unwrap();
    let socket = UnixDatagram::bind(path("notify")).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    let mut daemon = eccluster(dir.path());
    daemon.args(["logd", "run", "--node", "n1", "--conf"]).arg(path("conf")).arg("--data").arg(path("data"));
    let mut daemon = daemon.env("NOTIFY_SOCKET", path("notify")).env("WATCHDOG_USEC", "200000").spawn().unwrap();
    let send = |signal| kill(Pid::from_raw(daemon.id().try_into().unwrap()), signal).unwrap();
    let wait_for = |expected: &str| {
        let mut buffer = [0; 4096];
        eventually(expected, || {
            let length = socket.recv(&mut buffer).unwrap();
            buffer[..length].starts_with(expected.as_bytes()).then_some(())
        });
    };

    wait_for("STATUS=uses the configuration ");
    wait_for("READY=1");
    wait_for("WATCHDOG=1");
    std::fs::write(path("conf/default/logd.toml"), "nonsense").unwrap();
    send(Signal::SIGHUP);
    wait_for("RELOADING=1");
    wait_for("STATUS=its configuration is refused: default/logd.toml:1");
    wait_for("READY=1");
    let reload = || {
        let mut command = eccluster(dir.path());
        command.args(["reload", "logd"]);
        command
    };
    std::thread::scope(|scope| {
        // The socket's queue is short, so it has to be read meanwhile.
        scope.spawn(|| wait_for("STOPPING=1"));
        let refusal = lab::fails(&mut reload());
        assert!(refusal.contains("default/logd.toml:1"), "{refusal}");
        std::fs::remove_file(path("conf/default/logd.toml")).unwrap();
        lab::ok(&mut reload());
        send(Signal::SIGSTOP);
        let timeout = lab::fails(reload().args(["--timeout", "100ms"]));
        send(Signal::SIGCONT);
        assert!(timeout.contains("has not read its configuration"), "{timeout}");
        send(Signal::SIGTERM);
    });
    assert!(daemon.wait().unwrap().success());
}
