//! `eccluster init` and `eccluster join` up to the start of the units. `first_steps/` plays them on booted machines.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use ec_daemon::invitation::Invitation;
use lab::{Server, binary, eccluster, fails, ok};
use tempfile::tempdir;

/// Returns the exit status and standard error.
fn run(home: &Path, line: &str) -> (i32, String) {
    let output = eccluster(home).current_dir(home).args(line.split_whitespace()).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

#[track_caller]
fn expect(home: &Path, line: &str, status: i32, message: &str) {
    let found = run(home, line);
    assert!(found.0 == status && found.1.contains(message), "{found:?}");
}

fn setting(home: &Path, file: &str) -> String {
    fs::read_to_string(home.join("etc").join(file)).unwrap()
}

/// Returns the token that `eccfg node token` prints on a terminal.
fn invitation(server: &Server, options: &str) -> Invitation {
    let dir = tempdir().unwrap();
    let eccfg = server.eccfg(dir.path());
    let mut script = Command::new("script");
    script.envs(eccfg.get_envs().filter_map(|(name, value)| Some((name, value?)))).env_remove("ECCFG_WC");
    script.current_dir(dir.path()).args(["-qec", &format!("{} eccfg node token {options}", binary()), "/dev/null"]);
    let printed = ok(&mut script);
    let (_, rest) = printed.split_once("    eccluster join ").expect(&printed);
    assert_eq!(rest.contains("--as-server"), options.contains("--as-server"));
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

fn piped(server: &Server, line: &str) -> String {
    let dir = tempdir().unwrap();
    ok(server.eccfg(dir.path()).env_remove("ECCFG_WC").current_dir(dir.path()).args(line.split(' ')))
}

/// Forwards connections from an address that the server's certificate lacks, as NAT does.
fn other_address(server: &Server) -> String {
    let listener = TcpListener::bind("127.0.0.9:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let target = server.address();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let upstream = TcpStream::connect(target).unwrap();
            let back = (upstream.try_clone().unwrap(), client.try_clone().unwrap());
            for (mut from, mut to) in [(client, upstream), back] {
                std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            }
        }
    });
    address
}

#[test]
fn node_name_is_checked_at_any_address() {
    let server = Server::start();
    let dir = tempdir().unwrap();
    let home = dir.path();
    let address = other_address(&server);
    let invitation = invitation(&server, "--node web7");
    let token = invitation.expose().to_string();

    let enroll = format!("eccfg node enroll --node web7 --token {token} --server {address}");
    expect(home, &enroll, 1, &format!("`--server https://{address}#NODE`"));
    // Both names are in the certificate of n1.
    let misnamed = Invitation { servers: vec![format!("{}#localhost", server.url()).parse().unwrap()], ..invitation };
    expect(home, &format!("join {}", *misnamed.expose()), 1, "the certificate is of n1, not of localhost");
    let stranger = Server::start();
    expect(home, &format!("join {token} --server {}", stranger.url()), 1, "UnknownIssuer");

    expect(home, &format!("join {token} --server {address}"), 1, "web7 is a node now, but nothing runs");
    assert_eq!(setting(home, "boot.toml"), format!("servers = [\"https://{address}/#n1\"]\nmanaged = true\n"));
    assert_eq!(setting(home, "agent.toml"), "existing = \"keep\"\n");
    assert!(ok(eccluster(home).current_dir(home).args(["eccfg", "node", "list"])).contains("web7"));
    let as_other = ["eccfg", "node", "list", "--server", &format!("{address}#n2")];
    assert!(fails(eccluster(home).current_dir(home).args(as_other)).contains("not of n2"));
}

#[test]
fn refused_commands_leave_the_settings_unchanged() {
    let server = Server::start();
    let dir = tempdir().unwrap();
    let home = dir.path();
    let own = "# Ours\nexisting = 'keep' # so far\n[[service]]\nuse = \"nginx\"\n";
    fs::create_dir(home.join("etc")).unwrap();
    fs::write(home.join("etc/agent.toml"), own).unwrap();
    let invitation = invitation(&server, "--client");
    fs::write(home.join("token"), invitation.expose().as_bytes()).unwrap();
    let join = "join --token-file token --replace-existing";

    expect(home, &format!("join {:.100}", *invitation.expose()), 2, "truncated");
    expect(home, &format!("join --node web1 {}", *invitation.token.expose()), 2, "add --server");
    expect(home, &format!("{join} --data data"), 2, "--as-server");
    expect(home, &format!("{join} --node n1"), 1, "n1 runs ecconfigd");
    expect(home, &format!("{join} --node n2 --as-server --data data --listen 127.0.0.78:2027"), 1, "admits no server");
    expect(home, &format!("init --node n2 --data data --listen {}", server.address()), 1, "cannot listen");
    assert_eq!(setting(home, "agent.toml"), own);
    assert!(!home.join("etc/boot.toml").exists() && !home.join("data").exists());

    expect(home, &format!("{join} --node web1"), 1, "start `eccfg agent`");
    expect(home, "join --token-file token", 3, "is the node web1 already");
    expect(home, "init --data data", 3, "is the node web1 already");
    assert_eq!(setting(home, "agent.toml"), own.replace("'keep'", "\"replace\""));
}

#[test]
fn token_keeps_its_released_form_without_terminal() {
    let server = Server::start();
    let piped = piped(&server, "node token --client");
    assert!(piped.starts_with("ecjoin_") && piped.trim().len() == 94, "{piped}");
    assert_eq!(invitation(&server, "").servers[0].as_str(), format!("{}/#n1", server.url()));
}

#[test]
fn piped_token_joins_under_its_name() {
    let server = Server::start();
    let dir = tempdir().unwrap();
    let home = dir.path();
    fs::write(home.join("token"), piped(&server, "node token --client --node web4")).unwrap();
    let join = format!("join --token-file token --server {}", server.address());
    expect(home, &format!("{join} --node web5"), 2, "the token admits only the node web4");
    expect(home, &join, 1, "web4 is a node now");
}

#[test]
fn scripts_get_the_whole_command() {
    let server = Server::start();
    let dir = tempdir().unwrap();
    let command = piped(&server, "node token --client --node web4 --command");
    assert!(command.starts_with("eccluster join ecjoin_") && command.lines().count() == 1, "{command}");
    fs::write(dir.path().join("command"), command).unwrap();
    fs::write(dir.path().join("for-server"), piped(&server, "node token --as-server --node n2 --command")).unwrap();
    expect(dir.path(), "join --token-file for-server", 2, "add --as-server");
    expect(dir.path(), "join --token-file command", 1, "web4 is a node now");
}

#[tokio::test(flavor = "multi_thread")]
async fn replacement_names_the_node_and_other_servers() {
    let servers = lab::voters::Ecconfigd::start().await;
    let plain = ok(&mut servers.eccfg(0, &["node", "replace", "n3"]));
    assert_eq!(plain.trim().len(), 94, "{plain}");
    let command = ok(&mut servers.eccfg(0, &["node", "replace", "n3", "--command"]));
    let ["eccluster", "join", token, "--as-server"] = command.split_whitespace().collect::<Vec<_>>()[..] else {
        panic!("{command}");
    };
    let invitation: Invitation = token.parse().unwrap();
    assert_eq!(invitation.node.as_deref(), Some("n3"));
    assert_eq!(invitation.servers.iter().filter_map(|server| server.node()).collect::<Vec<_>>(), ["n1", "n2"]);
}
