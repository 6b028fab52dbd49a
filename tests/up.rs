//! `eccluster up` for a new user: what it prints is true, the commands that it prints work, Ctrl-C ends every
//! process, and the same command resumes the cluster. Tests of the system tier repeat this with fewer
//! privileges.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lab::Need::{Root, Tool};
use lab::{eccluster, eventually, needs, ok};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, Uid};

/// Longer than `up` waits for an owner of the virtual address.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// The user id of `nobody`, the same on every system.
const NOBODY: u32 = 65534;
/// The default directory of `up`, for a shell.
const STATE: &str = "~/.local/state/eccluster/up";

/// The ports that a first start prefers, shared by all tests of this machine. A cluster that ended needs those
/// that it had, so no other may start for the first time until it runs again.
fn preferred_ports() -> File {
    File::create(lab::kept_dir().join("up-ports.lock")).unwrap()
}

/// The privileges that `up` runs with.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Privileges {
    /// Those of the tests.
    Current,
    /// None: the user `nobody`. Network namespaces only where the machine allows user namespaces.
    Unprivileged,
    /// root without CAP_SYS_ADMIN, as in a container: no network namespaces.
    NoSysAdmin,
    /// The same without user namespaces, so that not even a check can be isolated.
    NoNamespaces,
}

/// A user with a home, a copy of the binary and an empty working directory.
struct User {
    privileges: Privileges,
    home: tempfile::TempDir,
    binary: PathBuf,
}

impl User {
    fn new(privileges: Privileges) -> User {
        let home = tempfile::tempdir().unwrap();
        // `nobody` may not be able to read the directory that the binary was built in.
        let binary = home.path().join("eccluster");
        if std::fs::hard_link(lab::binary(), &binary).is_err() {
            std::fs::copy(lab::binary(), &binary).unwrap();
        }
        std::fs::set_permissions(home.path(), PermissionsExt::from_mode(0o755)).unwrap();
        std::fs::create_dir(home.path().join("work")).unwrap();
        if privileges == Privileges::Unprivileged {
            for path in [home.path().to_owned(), home.path().join("work")] {
                chown(path, Some(NOBODY), Some(NOBODY)).unwrap();
            }
        }
        User { privileges, home, binary }
    }

    fn work(&self) -> PathBuf {
        self.home.path().join("work")
    }

    /// A program with this user's privileges, in the working directory.
    fn command(&self, program: &Path) -> Command {
        let mut command = match self.privileges {
            Privileges::Current => Command::new(program),
            Privileges::Unprivileged => {
                wrapped("setpriv", &["--reuid=65534", "--regid=65534", "--clear-groups"], program)
            }
            Privileges::NoSysAdmin => wrapped("setpriv", &["--bounding-set=-sys_admin"], program),
            Privileges::NoNamespaces => {
                let confine =
                    "echo 0 > /proc/sys/user/max_user_namespaces && exec setpriv --bounding-set=-sys_admin \"$@\"";
                wrapped("unshare", &["--user", "--map-root-user", "sh", "-c", confine, "sh"], program)
            }
        };
        let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
        command.env_clear().env("PATH", path).env("HOME", self.home.path()).env("LANG", "C.UTF-8");
        command.envs(tiers::panic_log());
        // The system's git configuration may have a CA bundle or a credential helper of its own.
        command.env("GIT_CONFIG_NOSYSTEM", "1").env("GIT_TERMINAL_PROMPT", "0");
        command.current_dir(self.work()).stdin(Stdio::null());
        command
    }

    /// Runs a line in a shell. It must succeed.
    fn shell(&self, line: &str) -> String {
        ok(self.command(Path::new("sh")).args(["-c", line]))
    }

    /// Starts a new cluster, and waits until it is ready.
    fn first_up(&self, options: &[&str]) -> (Up, Summary) {
        let ports = preferred_ports();
        ports.lock_shared().unwrap();
        let mut up = self.up(options);
        let summary = up.ready();
        (up, summary)
    }

    /// Ends the cluster by Ctrl-C, calls `between`, and resumes the cluster.
    fn resume(&self, up: Up, between: impl FnOnce(), options: &[&str]) -> (Up, Summary) {
        let ports = preferred_ports();
        ports.lock().unwrap();
        up.interrupt();
        between();
        let mut up = self.up(options);
        let summary = up.ready();
        (up, summary)
    }

    fn up(&self, options: &[&str]) -> Up {
        let mut command = self.command(&self.binary);
        command.arg("up").args(options).stdout(Stdio::piped()).stderr(Stdio::piped());
        // A process group of its own, as a shell creates for a foreground job.
        let mut child = command.process_group(0).spawn().unwrap();
        let output = Arc::new(Mutex::new(String::new()));
        let stdout: Box<dyn std::io::Read + Send> = Box::new(child.stdout.take().unwrap());
        let stderr: Box<dyn std::io::Read + Send> = Box::new(child.stderr.take().unwrap());
        for stream in [stdout, stderr] {
            let output = Arc::clone(&output);
            std::thread::spawn(move || {
                for line in BufReader::new(stream).lines().map_while(Result::ok) {
                    output.lock().unwrap().push_str(&format!("{line}\n"));
                }
            });
        }
        Up { child, output, pids: BTreeSet::new() }
    }
}

fn wrapped(wrapper: &str, options: &[&str], program: &Path) -> Command {
    let mut command = Command::new(wrapper);
    command.args(options).arg(program);
    command
}

/// A running `eccluster up`.
struct Up {
    child: Child,
    /// Standard output and standard error.
    output: Arc<Mutex<String>>,
    /// The processes of the cluster.
    pids: BTreeSet<u32>,
}

impl Up {
    fn output(&self) -> String {
        self.output.lock().unwrap().clone()
    }

    /// Waits for a line that contains `text`. Returns the whole output so far.
    fn wait_for(&mut self, text: &str) -> String {
        eventually(&format!("`up` prints {text:?}"), || {
            let output = self.output();
            assert!(self.child.try_wait().unwrap().is_none() || output.contains(text), "`up` exited:\n{output}");
            output.lines().any(|line| line.contains(text)).then_some(output)
        })
    }

    /// Waits until the cluster is ready. Returns what was printed about it.
    fn ready(&mut self) -> Summary {
        let summary = Summary::parse(&self.wait_for("Commits appear below as they arrive"));
        self.pids = descendants(self.child.id());
        let printed: BTreeSet<u32> = summary.nodes.iter().flat_map(|node| node.pids).collect();
        assert!(printed.is_subset(&self.pids), "{printed:?} are not all among {:?}", self.pids);
        summary
    }

    /// Sends SIGINT to the process group, as Ctrl-C does. No process of the cluster may be left after it.
    fn interrupt(mut self) {
        killpg(group(&self.child), Signal::SIGINT).unwrap();
        let status = self.wait();
        assert!(status.success(), "{status}\n{}", self.output());
        assert!(self.output().contains("Ending the cluster; the same command resumes it."), "{}", self.output());
        let left: Vec<_> = self.pids.iter().filter(|pid| !has_ended(**pid)).collect();
        assert!(left.is_empty(), "these processes still run: {left:?}\n{}", self.output());
    }

    /// Sends SIGKILL to `up` alone. The processes of the cluster notice that and end by themselves.
    fn kill(mut self) {
        self.child.kill().unwrap();
        self.wait();
        for pid in &self.pids {
            eventually(&format!("process {pid} has ended"), || has_ended(*pid).then_some(()));
        }
    }

    fn wait(&mut self) -> ExitStatus {
        eventually("`up` has exited", || self.child.try_wait().unwrap())
    }
}

impl Drop for Up {
    fn drop(&mut self) {
        if self.child.try_wait().is_ok_and(|status| status.is_none()) {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
        if std::thread::panicking() {
            eprintln!("--- eccluster up\n{}", self.output());
        }
    }
}

/// What `up` prints about a ready cluster, and what its file of details says.
struct Summary {
    first_line: String,
    nodes: Vec<NodeSummary>,
    password_file: PathBuf,
    ca: PathBuf,
    git_url: String,
    /// The commands that prepare a shell, and those of the present step of the tour.
    commands: Vec<String>,
    /// It warns that changes are not checked.
    unchecked: bool,
}

#[derive(Debug, PartialEq)]
struct NodeSummary {
    name: String,
    url: String,
    web: SocketAddr,
    /// ecconfigd, the agent and the web service.
    pids: [u32; 3],
}

impl Summary {
    fn parse(output: &str) -> Summary {
        let details = lab::up::details(output);
        let after = |label: &str| {
            let line = details.lines().find_map(|line| line.trim_start().strip_prefix(label));
            line.unwrap_or_else(|| panic!("no line begins with {label:?} in:\n{details}")).trim().to_owned()
        };
        Summary {
            first_line: details.lines().next().unwrap_or_default().to_owned(),
            nodes: details.lines().filter_map(NodeSummary::parse).collect(),
            password_file: after("user          admin, password in ").into(),
            git_url: after("git   "),
            ca: after("certificate   ").into(),
            commands: commands_after("Try, ", output),
            unchecked: details.contains("Changes are not checked before they are installed"),
        }
    }

    /// A line for a shell that runs `eccfg` in the printed environment.
    fn eccfg(&self, arguments: &str) -> String {
        format!("{}; eccfg {arguments}", self.commands[0])
    }

    /// The names and addresses of the nodes, which stay the same across restarts.
    fn addresses(&self) -> Vec<(String, String, SocketAddr)> {
        self.nodes.iter().map(|node| (node.name.clone(), node.url.clone(), node.web)).collect()
    }
}

/// The indented lines after the one that begins with `heading`.
fn commands_after(heading: &str, output: &str) -> Vec<String> {
    let lines = output.lines().skip_while(|line| !line.starts_with(heading));
    lines.filter_map(|line| line.strip_prefix("  ")).map(str::to_owned).collect()
}

impl NodeSummary {
    /// `  n1  https://…  ecconfigd pid 1, agent pid 2, web service http://… pid 3`
    fn parse(line: &str) -> Option<NodeSummary> {
        let words: Vec<&str> = line.split_whitespace().map(|word| word.trim_end_matches(',')).collect();
        let [name, url, "ecconfigd", "pid", server, "agent", "pid", agent, "web", "service", web, "pid", web_pid, ..] =
            words[..]
        else {
            return None;
        };
        Some(NodeSummary {
            name: name.to_owned(),
            url: url.to_owned(),
            web: web.strip_prefix("http://")?.parse().ok()?,
            pids: [server.parse().ok()?, agent.parse().ok()?, web_pid.parse().ok()?],
        })
    }

    /// The network namespaces of the node's programs.
    fn network_namespaces(&self) -> BTreeSet<PathBuf> {
        self.pids.iter().map(|pid| std::fs::read_link(format!("/proc/{pid}/ns/net")).unwrap()).collect()
    }

    fn wait_for_page(&self, text: &str) {
        let what = format!("the page of {} contains {text:?}", self.name);
        eventually(&what, || page_at(self.web).filter(|page| page.contains(text)));
    }
}

/// The response of a web service, `None` if it does not run.
fn page_at(address: SocketAddr) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    // A node that has just lost the virtual address neither answers nor ends the connection.
    stream.set_read_timeout(Some(ANSWER_TIMEOUT)).ok()?;
    stream.write_all(b"GET / HTTP/1.0\r\nHost: localhost\r\n\r\n").ok()?;
    let mut page = String::new();
    stream.read_to_string(&mut page).ok()?;
    Some(page)
}

fn group(child: &Child) -> Pid {
    Pid::from_raw(i32::try_from(child.id()).unwrap())
}

/// State and parent of a process, from /proc/PID/stat.
fn stat(pid: u32) -> Option<(char, u32)> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The command's name, in parentheses, may contain spaces and parentheses.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    Some((fields.next()?.chars().next()?, fields.next()?.parse().ok()?))
}

/// True for a zombie, too: its parent may be a process outside the test.
fn has_ended(pid: u32) -> bool {
    stat(pid).is_none_or(|(state, _)| matches!(state, 'Z' | 'X'))
}

/// `root` and all its descendants.
fn descendants(root: u32) -> BTreeSet<u32> {
    let parents: Vec<(u32, u32)> = std::fs::read_dir("/proc")
        .unwrap()
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter_map(|pid| Some((pid, stat(pid)?.1)))
        .collect();
    let mut found = BTreeSet::from([root]);
    loop {
        let children: Vec<u32> = parents
            .iter()
            .filter(|(pid, parent)| found.contains(parent) && !found.contains(pid))
            .map(|(pid, _)| *pid)
            .collect();
        if children.is_empty() {
            return found;
        }
        found.extend(children);
    }
}

/// True if the user can create a namespace of this kind within a user namespace.
fn may_unshare(user: &User, kind: &str) -> bool {
    let output = user.command(Path::new("unshare")).args(["--user", kind, "true"]).output();
    output.is_ok_and(|output| output.status.success())
}

/// A user's whole session: start, use, restart, and the recovery of a killed server.
fn session(privileges: Privileges, options: &[&str]) {
    // One of the commands that `up` prints.
    needs(&[Tool("curl")]);
    let user = User::new(privileges);
    let before = files_outside(&user);
    let (mut up, summary) = user.first_up(options);
    check_summary(&user, &summary, &up);
    follow_tour(&user, &summary, &mut up);
    use_git_and_curl(&user, &summary, &mut up);
    invited_person_connects(&user, &summary);
    second_instance_is_refused(&user);

    // Ctrl-C ends the cluster. `up` without options resumes it with the same addresses, password and history.
    let password = std::fs::read_to_string(&summary.password_file).unwrap();
    let (mut up, resumed) = user.resume(up, || {}, &[]);
    assert_eq!(resumed.addresses(), summary.addresses());
    assert_eq!(resumed.commands, summary.commands[..3], "the tour is over");
    assert_eq!(std::fs::read_to_string(&resumed.password_file).unwrap(), password);
    let log = user.shell(&resumed.eccfg("log"));
    assert!(log.contains("r7  ") && log.contains("By git") && log.contains("Say hello"), "{log}");
    resumed.nodes[0].wait_for_page("Hello from git");
    user.shell("cd default && git pull -q && git push -q");

    killed_server_is_restarted(&user, &resumed, &mut up);
    up.pids = descendants(up.child.id());
    up.kill();
    assert_eq!(files_outside(&user), before, "`up` writes nothing outside of its directory");
}

/// The files in the user's home and in the machine's directories that programs of a real cluster write to, but
/// not those of `up` and of the commands that it prints.
fn files_outside(user: &User) -> String {
    let home = user.home.path().display();
    let find = format!(
        "find {home} /etc/eccluster /run/eccluster /var/lib/eccluster /var/log/eccluster \
         -path {home}/work -prune -o -path {home}/.local/state/eccluster/up -prune -o ! -type d -printf '%p %T@\n' 2>/dev/null"
    );
    let output = Command::new("sh").args(["-c", &format!("{find} | sort")]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

/// Compares the summary with the files, processes and pages that it names.
fn check_summary(user: &User, summary: &Summary, up: &Up) {
    let count = summary.nodes.len();
    let network = match user.privileges {
        Privileges::Current if Uid::effective().is_root() => "(running as root)",
        Privileges::Current | Privileges::Unprivileged if may_unshare(user, "--net") => "(user namespaces are allowed)",
        _ => "on loopback ports (",
    };
    assert!(summary.first_line.starts_with(&format!("A cluster of {count} node")), "{}", summary.first_line);
    assert!(summary.first_line.contains(network), "{} in {}", network, summary.first_line);
    assert_eq!(summary.unchecked, user.privileges == Privileges::NoNamespaces, "{}", up.output());
    let password = std::fs::read_to_string(&summary.password_file).unwrap();
    assert!(password.trim_end().chars().all(|c| c.is_ascii_alphanumeric()) && password.len() > 16, "not plain");
    assert_eq!(std::fs::metadata(&summary.password_file).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(std::fs::read_to_string(&summary.ca).unwrap().contains("BEGIN CERTIFICATE"));
    let output = up.output();
    let (progress, ready) = output.split_once("Your browser will warn you").expect(&output);
    assert!(progress.contains(&format!("- preparing node {count} of {count}")), "{output}");
    let ready: Vec<&str> = ready.lines().take_while(|line| !line.starts_with("Commits appear")).collect();
    assert!(ready.len() <= 20 && ready[2].contains("/login#") && !output.contains("Step 2"), "{output}");
    let dir = user.home.path().join(".local/state/eccluster/up").display().to_string();
    user.shell(&format!(". {dir}/env; eccfg backup --verify --key {dir}/backup.key {dir}/backup.age"));
    let examination = user.shell(&format!(". {dir}/env; eccfg doctor --all || true"));
    assert!(examination.contains("backup: the newest") && !examination.contains("no-backup"), "{examination}");
    for node in &summary.nodes {
        node.wait_for_page("Change default/web/site.toml");
    }
    // The programs of one node share a network namespace. Nodes share one only if they use loopback ports.
    let namespaces: Vec<BTreeSet<PathBuf>> = summary.nodes.iter().map(NodeSummary::network_namespaces).collect();
    let expected = if network.contains("loopback") { 1 } else { count };
    assert!(namespaces.iter().all(|of_node| of_node.len() == 1), "{namespaces:?}");
    assert_eq!(namespaces.into_iter().flatten().collect::<BTreeSet<_>>().len(), expected);
}

/// Plays each step of the tour when it appears. Only the commit of the mistake fails.
fn follow_tour(user: &User, summary: &Summary, up: &mut Up) {
    let (preparation, first_step) = summary.commands.split_at(3);
    let play = |step: &[String]| {
        let mut script = "exec 2>&1\n".to_owned();
        for command in preparation.iter().chain(step) {
            assert!(command.replace(user.home.path().to_str().unwrap(), "/home/ada").len() <= 78, "{command}");
            script += &format!("{command} || echo \"status $?\"\n");
        }
        user.shell(&script)
    };
    let healthy = format!("of default is healthy on {} node", summary.nodes.len());
    let good = play(first_step);
    assert!(good.contains(&format!("Revision 3 {healthy}")) && good.contains("<p>Hello</p>"), "{good}");

    let mistake = eventually("the second step is printed whole", || {
        Some(commands_after("Step 2 of 3", &up.output())).filter(|commands| commands.len() == 3)
    });
    let bad = play(&mistake);
    let (before, after) = bad.split_once("\nstatus 1\n").expect(&bad);
    let failed = format!("  failed: {} of web", if summary.unchecked { "reload" } else { "check" });
    assert!(before.contains(&failed) && before.contains("unknown key \"colour\""), "{bad}");
    assert!(after.starts_with("<p>Hello</p>"), "{bad}");

    let undo = commands_after("Step 3 of 3", &up.wait_for("eccfg revert"));
    assert_eq!(undo, ["eccfg revert --commit r4"]);
    let reverted = play(&undo);
    assert!(reverted.contains(&format!("Revision 5 {healthy}")), "{reverted}");
    assert_eq!((good + &bad + &reverted).matches("\nstatus ").count(), 1);
    up.wait_for("That was the tour");
}

/// Commits a page for one node through that node's server.
fn commit_by_curl(user: &User, summary: &Summary, node: &NodeSummary) {
    let change = serde_json::json!({ "path": format!("{}/web/site.toml", node.name), "content": "message = \"Hello from curl\"\n" });
    let body = serde_json::json!({ "base": 1, "message": format!("Greet on {}", node.name), "changes": [change] });
    user.shell(&format!(
        "curl --fail --cacert {} --netrc-file {STATE}/netrc --json '{body}' {}/api/v1/repos/default/commits",
        summary.ca.display(),
        node.url
    ));
}

/// Uses the files with credentials that `up` writes for git and curl.
fn use_git_and_curl(user: &User, summary: &Summary, up: &mut Up) {
    user.shell(&format!(
        "git clone -c http.sslCAInfo={} -c credential.helper='store --file {STATE}/git-credentials' {}",
        summary.ca.display(),
        summary.git_url
    ));
    commit_by_curl(user, summary, &summary.nodes[0]);

    // The commit appears in the output of `up` and on the page.
    let output = up.wait_for("admin: Greet on n1");
    assert!(output.contains("default r6  admin: Greet on n1  (n1/web/site.toml)"), "{output}");
    summary.nodes[0].wait_for_page("Hello from curl");

    // Plain git can push from the clone without further options.
    let push = "cd default && git pull -q && git config user.name N && git config user.email n@example.org && \
                echo 'message = \"Hello from git\"' > n1/web/site.toml && git commit -qam 'By git' && git push -q";
    user.shell(push);
    up.wait_for("admin: By git");
    summary.nodes[0].wait_for_page("Hello from git");
}

/// The servers may advertise addresses of their own network, which mean other machines on the host.
fn invited_person_connects(user: &User, summary: &Summary) {
    let line = user.shell(&summary.eccfg("user add ann --role reader --invite"));
    let connect = format!("echo a-long-password | {STATE}/bin/{} --password-stdin --wc ann/conf", line.trim());
    let settings = user.shell(&format!(
        "mkdir ann && export XDG_CONFIG_HOME=$PWD/ann ECCFG_USERNAME=admin && {connect} 2>&1 && \
         cat ann/eccluster/eccfg.toml && rm -r ann"
    ));
    assert!(settings.contains("ECCFG_USERNAME overrides this login"), "{settings}");
    let servers: Vec<&str> = settings.split("https://").skip(1).collect();
    assert!(!servers.is_empty() && servers.iter().all(|server| server.starts_with("127.0.0.1:")), "{settings}");
}

/// A second `up` with the same directory fails and names the process that uses it.
fn second_instance_is_refused(user: &User) {
    let second = user.command(&user.binary).arg("up").output().unwrap();
    let stderr = String::from_utf8_lossy(&second.stderr).into_owned();
    assert!(!second.status.success() && stderr.contains("is in use by eccluster up"), "{stderr}");
    assert!(stderr.contains("hint: "), "{stderr}");
}

/// `up` restarts a killed server. With three nodes, clients can commit in the meantime.
fn killed_server_is_restarted(user: &User, summary: &Summary, up: &mut Up) {
    let eccfg = &summary.eccfg("log");
    let [server, ..] = summary.nodes[0].pids;
    lab::signal(server, Signal::SIGKILL);
    if summary.nodes.len() > 2 {
        user.shell(eccfg);
        commit_by_curl(user, summary, &summary.nodes[1]);
        up.wait_for("admin: Greet on n2");
        summary.nodes[1].wait_for_page("Hello from curl");
    }
    up.wait_for("n1  ecconfigd ended");
    up.wait_for("n1  ecconfigd runs again");
    eventually("the server responds again", || {
        let output = user.command(Path::new("sh")).args(["-c", eccfg]).output().unwrap();
        output.status.success().then_some(())
    });
}

#[test]
#[ignore = "system tier"]
fn three_nodes_run_with_current_privileges() {
    session(Privileges::Current, &[]);
}

#[test]
#[ignore = "release tier"]
fn one_node_runs_with_current_privileges() {
    session(Privileges::Current, &["--nodes", "1"]);
}

#[test]
#[ignore = "release tier"]
fn cluster_can_grow_but_not_shrink() {
    let user = User::new(Privileges::Current);
    let (up, summary) = user.first_up(&["--nodes", "2"]);
    assert_eq!(summary.nodes.len(), 2);
    let shrink = || {
        let fewer = user.command(&user.binary).args(["up", "--nodes", "1"]).output().unwrap();
        let stderr = String::from_utf8_lossy(&fewer.stderr).into_owned();
        assert!(!fewer.status.success() && stderr.contains("has 2 nodes") && stderr.contains("hint: "), "{stderr}");
    };
    let (up, summary) = user.resume(up, shrink, &["--nodes", "3"]);
    assert_eq!(summary.nodes.len(), 3, "one more node joins");
    if !summary.first_line.contains("on loopback ports") {
        let members = summary.eccfg("unicast n1 duravip members");
        eventually("the new node may have the virtual address", || {
            let output = user.command(Path::new("sh")).args(["-c", &members]).output().unwrap();
            String::from_utf8_lossy(&output.stdout).contains("n3").then_some(())
        });
    }
    up.interrupt();
}

#[test]
#[ignore = "system tier"]
fn unprivileged_user_can_run_a_cluster() {
    needs(&[Root]);
    session(Privileges::Unprivileged, &[]);
}

#[test]
#[ignore = "release tier"]
fn cluster_runs_without_cap_sys_admin() {
    needs(&[Root]);
    session(Privileges::NoSysAdmin, &[]);
}

#[test]
#[ignore = "release tier"]
fn cluster_runs_without_any_namespaces() {
    needs(&[Root]);
    session(Privileges::NoNamespaces, &["--nodes", "1"]);
}

#[test]
#[ignore = "release tier"]
fn virtual_address_leaves_a_killed_owner() {
    needs(&[Root]);
    let user = User::new(Privileges::Current);
    let (up, _) = user.first_up(&[]);
    let output = lab::up::details(&up.output());
    let line = output.lines().find_map(|line| line.trim_start().strip_prefix("web  ")).expect("an address is printed");
    let address = line.trim().strip_prefix("http://").unwrap().split('/').next().unwrap().parse().unwrap();
    let owner = || Some(page_at(address)?.split_once("<small>node ")?.1.split(',').next()?.to_owned());
    let first = eventually("a node has the address", owner);
    let printed = output.lines().find(|line| line.starts_with(&format!("  {first}  "))).expect("the node is printed");
    lab::signal(printed.split_once("duravip pid ").unwrap().1.parse().unwrap(), Signal::SIGKILL);
    eventually("another node has the address", || owner().filter(|owner| *owner != first));
    up.interrupt();
}

/// Runs `eccluster` in `home`. Returns status, standard output and standard error.
fn run(home: &Path, args: &[&str]) -> (Option<i32>, String, String) {
    let output = eccluster(home).args(args).current_dir(home).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

#[test]
fn wrong_usage_has_status_2_and_a_hint() {
    let home = tempfile::tempdir().unwrap();
    for args in [&["up", "--dri", "x"][..], &[], &["nosuch"], &["install-links"], &["up", "--nodes", "many"]] {
        let (status, out, err) = run(home.path(), args);
        assert_eq!((status, out.as_str()), (Some(2), ""), "{args:?}: {err}");
        assert_eq!(err.lines().count(), 2, "{args:?}: {err}");
        let hint = err.lines().nth(1).unwrap_or_default();
        assert!(err.starts_with("error: ") && hint.starts_with("hint: "), "{args:?}: {err}");
        assert!(hint.contains(if args.contains(&"--dri") { "`--dir`" } else { " --help" }), "{args:?}: {err}");
    }
    for args in [["--help"], ["--version"]] {
        let (status, out, err) = run(home.path(), &args);
        assert_eq!((status, err.as_str()), (Some(0), ""));
        assert!(out.contains("eccluster"), "{out}");
    }
}

#[test]
fn install_links_keeps_existing_files() {
    let home = tempfile::tempdir().unwrap();
    let (status, out, _) = run(home.path(), &["install-links", "bin", "--json"]);
    let links: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert_eq!(status, Some(0));
    assert!(links["links"].as_array().unwrap().contains(&"bin/eccfg".into()), "{links}");
    assert!(ok(Command::new(home.path().join("bin/eccfg")).arg("--version")).starts_with("eccfg "));

    std::fs::create_dir(home.path().join("other")).unwrap();
    std::fs::write(home.path().join("other/eccfg"), "another program").unwrap();
    let (status, _, err) = run(home.path(), &["install-links", "other"]);
    assert_eq!(status, Some(1));
    assert!(err.contains("other/eccfg") && err.contains("hint: "), "{err}");
    assert_eq!(std::fs::read_to_string(home.path().join("other/eccfg")).unwrap(), "another program");
}
