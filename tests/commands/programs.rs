//! A node with all of its real programs.

use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use ec_daemon::client::Call;
use ec_daemon::control::Client;
use ec_daemon::control::programs::PROGRAMS;
use ec_wire::ReportState;
use lab::Need::Root;
use lab::{Agent, Server, eccluster, eventually, fails, needs, ok};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

/// A daemon of the node `n1`, which ends with the test.
struct Daemon(Child);

impl Daemon {
    /// Starts it with its control socket beside that of the agent.
    fn start(command: &mut Command, agent: &Agent) -> Daemon {
        let log = std::fs::OpenOptions::new().create(true).append(true).open(agent.dir().join("daemons.log")).unwrap();
        command.env("ECCLUSTER_RUN", agent.dir().join("run"));
        Daemon(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The names of a program's commands.
fn commands(server: &Server, program: &str, socket: &Path) -> Vec<String> {
    eventually(&format!("{program} answers"), || {
        server.runtime.block_on(async {
            let help = Client::connect_at(program, socket).await.ok()?.call("help", (), |_| {}).await.ok()?;
            Some(help.as_object()?.keys().cloned().collect())
        })
    })
}

#[test]
#[ignore = "system tier"]
fn every_program_answers_over_the_agent() {
    needs(&[Root]);
    let server = Server::start();
    let fifo = server.dir.path().join("fifo");
    let logd = format!(
        "[log.mainlog]\ninput = \"fifo:{}\"\n[managers.n1]\nlogfile = \"{}/logs/%{{l}}\"\n",
        fifo.display(),
        server.dir.path().display()
    );
    let revision = server.commit("default", "Logs", &[("default/logd.toml", &logd)]).unwrap().revision;
    let mut agent = Agent::new(&server, "");
    agent.spawn();
    let identity = server.data().join("identity");
    let subscribed = |program: &str| {
        let mut command = eccluster(agent.dir());
        command.args([program, "run", "--server", &server.url(), "--identity"]).arg(&identity);
        command.arg("--data").arg(agent.dir().join(program)).args(["--listen", "127.0.0.1:0"]);
        command
    };
    let log_daemon = Daemon::start(&mut subscribed("logd"), &agent);
    let _cidr = Daemon::start(&mut subscribed("cidr"), &agent);
    // In a network of its own, which it may change.
    let conf = agent.dir().join("duravip-conf");
    std::fs::create_dir_all(conf.join("default")).unwrap();
    std::fs::create_dir_all(conf.join("global")).unwrap();
    std::fs::write(conf.join("global/cluster.toml"), "[node.n1]\naddress = \"127.0.0.1\"\n").unwrap();
    std::fs::write(conf.join("default/duravip.toml"), "no_quorum = \"stop\"\n").unwrap();
    std::fs::write(agent.dir().join("key"), "ab".repeat(32)).unwrap();
    let mut duravip = Command::new("unshare");
    duravip.args(["--net", lab::binary(), "duravip", "run", "--node", "n1", "--conf"]).arg(&conf);
    duravip.arg("--cluster-key").arg(agent.dir().join("key")).arg("--data").arg(agent.dir().join("duravip"));
    let _duravip = Daemon::start(&mut duravip, &agent);

    for program in PROGRAMS {
        let run = if program.name == "ecconfigd" { server.dir.path() } else { agent.dir() }.join("run");
        let known = commands(&server, program.name, &run.join(format!("{}.sock", program.name)));
        for declared in program.commands() {
            assert!(known.iter().any(|name| name == declared.name), "{} lacks {}", program.name, declared.name);
        }
    }

    // Until then ecconfigd would answer for the node.
    server.report("n1", revision, &[ReportState::Healthy]);
    let eccfg = |args: &[&str]| {
        let mut command = server.eccfg(&agent.wc);
        command.args(args);
        command
    };
    for program in ["cidr", "duravip", "logd"] {
        eventually(&format!("{program} has a configuration"), || {
            let shown = eccfg(&["unicast", "n1", program, "config", "show"]).output().unwrap();
            shown.status.success().then_some(())
        });
    }
    let ask = |line: &str| ok(eccfg(&["unicast", "n1", "--timeout", "60s"]).args(line.split(' ')));
    let all = ask("version");
    for program in ["agent", "cidr", "logd"] {
        assert!(all.lines().any(|line| line.starts_with(&format!("{program}: version "))), "{all}");
    }
    assert_eq!(ask("logd config locate logd.toml log.mainlog"), "log.mainlog.input default/logd.toml:2\n");
    assert!(ask("config show logd.toml").contains("[managers.n1]"));
    assert!(ask("agent info").contains("node: n1"));
    assert!(ask("cidr status").contains("node: n1"));
    assert!(ask("logd logs").contains("mainlog"));
    assert!(ask("logd lag").contains("mainlog"));
    let refused = fails(eccfg(&["unicast", "n1"]).args(["logd", "grep", "x", "nosuch"]));
    assert!(refused.contains("n1: there is no log nosuch"), "{refused}");

    // A file in its place would keep logd from creating the pipe.
    eventually("logd has created the pipe", || fifo.exists().then_some(()));
    std::fs::write(&fifo, "one\n").unwrap();
    eventually("the line is in the manager's file", || ask("logd tail mainlog").ends_with(" one\n").then_some(()));
    let json = ok(&mut eccfg(&["unicast", "n1", "logd", "tail", "mainlog", "--json"]));
    let part: Value = serde_json::from_str(json.lines().next().unwrap()).unwrap();
    assert_eq!(part["part"][0]["line"], "one");

    // Their documents, from the sockets of this machine.
    let save = || {
        let mut eccfg = server.eccfg(&agent.wc);
        eccfg.env_remove("ECCFG_WC").env("ECCFG_NODE", "n1").env("ECCLUSTER_RUN", agent.dir().join("run"));
        ok(eccfg.args(["put", "running"]))
    };
    let saved = save();
    assert!(saved.contains("running/n1/logd.toml"), "{saved}");
    assert_eq!(save(), "Nothing to commit\n");

    // A script for the console, in which a command reads the next line.
    let mut console = eccfg(&["console"]);
    let mut console = console.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let script =
        b"# n1\nunicast --timeout 60s n1 agent info\npassword --password-stdin\n\nquit\nunicast n1 agent info\n";
    console.stdin.take().unwrap().write_all(script).unwrap();
    let output = console.wait_with_output().unwrap();
    let shown = String::from_utf8_lossy(&output.stdout);
    assert_eq!((output.status.code(), shown.matches("node: n1").count()), (Some(1), 1), "{shown}");

    // With what the console says about them.
    let console = |page: &str, accept: &str| -> String {
        let call = Call::get(page).header("accept", accept);
        let sent = async { server.client().send(call).await?.bytes(1 << 20).await };
        String::from_utf8_lossy(&server.runtime.block_on(sent).unwrap()).into_owned()
    };
    eventually("the overview knows that logd is well", || {
        let overview: Value = serde_json::from_str(&console("/", "application/json")).unwrap();
        (overview["daemons"] == "complete" && !overview["concerns"].to_string().contains("logd")).then_some(())
    });

    // A program that hangs is named, and does not cost the answers of the others.
    kill(Pid::from_raw(log_daemon.0.id().try_into().unwrap()), Signal::SIGSTOP).unwrap();
    eventually("the other programs answer", || {
        let output = eccfg(&["unicast", "n1", "--timeout", "2s", "version"]).output().unwrap();
        let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        (out.contains("cidr: version ") && err.contains("n1: no answer from logd")).then_some(())
    });
    for page in ["/", "/logs"] {
        eventually("the console names it, and the remedy", || {
            let text = console(page, "text/html");
            (text.contains("logd does not answer") && text.contains("systemctl restart logd")).then_some(())
        });
    }
}
