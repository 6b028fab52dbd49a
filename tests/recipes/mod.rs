//! Every recipe with the real service, on a machine with systemd:
//!
//!     tests/run --system recipes::                # nginx and systemd
//!     tests/run --release-checks recipes::        # all of them, on Debian 12 and 13
//!
//! What differs between services is in [`table`]; what they have in common is in [`play`]. What only one service
//! does is in `scripts/RECIPE.sh`.

mod paths;
mod roles;
mod table;

use std::path::Path;

use config_documents::local::parse_local;
use config_documents::schema::agent::Agent;
use config_documents::services::NodeServices;
use config_documents::{MemoryFiles, SearchPath};
use ec_wire::text::shell_word;
use lab::machines::{Debian, Machines, PACKAGES};
use table::Case;

/// A machine with a server, an agent and the service, whose configuration is edited in `~/conf`.
struct Machine {
    machines: Machines,
    case: &'static Case,
}

impl Machine {
    fn boot(case: &'static Case, debian: Debian) -> Machine {
        let packages = if case.packages.is_empty() { PACKAGES } else { case.packages };
        // Clients have the programs that the packages bring.
        let machines = Machines::boot_with(debian, &["n1", "client"], packages);
        machines.run(
            "n1",
            &format!(
                "/opt/eccluster install > /dev/null\n{}\n\
                 ecconfigd init --data /var/lib/eccluster/ecconfigd --node n1 --listen 0.0.0.0:2027\n\
                 printf '[[service]]\\nuse = \"%s\"\\ndebounce = \"0s\"\\nhealth_interval = \"1s\"\\n%s\\n' {} '{}' > /etc/eccluster/agent.toml\n\
                 eccfg bootstrap --clustername default --wc ~/conf\n\
                 systemd-run --quiet --unit=other-program systemd-socket-activate --listen 8099 cat",
                case.prepare, case.recipe, case.keys
            ),
        );
        Machine { machines, case }
    }

    /// Changes the configuration with a script, which has `$N`, and commits it. Returns whether the node has
    /// accepted it, and what was printed.
    #[track_caller]
    fn commit(&self, n: u32, script: &str) -> (bool, String) {
        // `git` prints nothing about a change of files alone.
        let change = format!("N={n}; cd ~/conf\n{script}");
        self.machines.run("n1", &change);
        let commit = "cd ~/conf; eccfg commit --add-all --delete-all -m Change --wait --timeout 5m 2>&1";
        let output = self.machines.shell("n1", commit);
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Commits the good configuration with this number, which the node must accept.
    #[track_caller]
    fn accept(&self, n: u32) {
        let (accepted, printed) = self.commit(n, self.case.change);
        assert!(accepted, "{n}: {printed}");
    }

    /// Commits what the node must refuse, for a reason that contains `expected`. Then the former
    /// configuration is still in effect, and restored in the working copy.
    #[track_caller]
    fn refuse(&self, n: u32, script: &str, expected: &[&str]) {
        self.machines.run("n1", "cd ~/conf; rm -rf ~/good; cp -a default ~/good");
        let (accepted, printed) = self.commit(n + 1, script);
        assert!(!accepted && expected.iter().any(|expected| printed.contains(expected)), "{expected:?}: {printed}");
        self.wait_for(n);
        self.machines.run("n1", "cd ~/conf; rm -r default; cp -a ~/good default");
    }

    /// Waits until the cluster has this state of the service.
    #[track_caller]
    fn wait_until_it_is(&self, state: &str) {
        self.machines.wait("n1", &format!("eccfg status --node n1 | grep 'service {} is {state}'", self.case.recipe));
    }

    /// Runs the recipe's `health` alone, which the agent does only while the unit runs.
    fn health_passes(&self) -> bool {
        let text = format!("[[service]]\nuse = \"{}\"", self.case.recipe);
        let service = parse_local::<Agent>("agent.toml", text.as_bytes()).unwrap().services.remove(0);
        let words: Vec<String> = service.watch.unwrap().health.unwrap().iter().map(|word| shell_word(word)).collect();
        self.machines.shell("n1", &words.join(" ")).status.success()
    }

    /// Waits until clients see the configuration with this number.
    #[track_caller]
    fn wait_for(&self, n: u32) {
        self.machines.wait("client", &format!("test \"$({})\" = {n}", self.case.probe));
    }
}

fn play(recipe: &str, debian: Debian) {
    let case = table::CASES.iter().find(|case| case.recipe == recipe).unwrap();
    let machine = Machine::boot(case, debian);
    let on = |script: &str| machine.machines.run("n1", script);
    let file = on(&format!("printf %s {}", case.file));

    // The first installation over a file that is there.
    on(&format!("mkdir -p $(dirname {file}); test -e {file} || echo '# former' > {file}; cp {file} ~/former"));
    machine.accept(1);
    machine.wait_for(1);
    on(&format!("cmp ~/former /var/lib/eccluster/agent/n1/saved{file}"));

    // A change that clients see.
    machine.accept(2);
    machine.wait_for(2);
    let working = if ["files", "scripts"].contains(&recipe) { "installed" } else { "healthy" };
    machine.wait_until_it_is(working);

    if !case.broken.is_empty() {
        machine.refuse(2, case.broken, &[&format!("check of {recipe} failed")]);
    }
    // It passes the check, and the service cannot use it.
    if !case.unusable.is_empty() {
        let steps = [&*format!("verify of {recipe} failed"), &*format!("reload of {recipe} failed")];
        machine.refuse(2, case.unusable, &steps);
    }

    // A service that was stopped stays so, and has the new files when it is started.
    if !case.unit.is_empty() {
        on(&format!("systemctl stop {}", case.unit));
        // These units are the user's, who may stop them.
        if recipe != "systemd" {
            machine.wait_until_it_is("failing");
            lab::eventually("health fails", || (!machine.health_passes()).then_some(()));
        }
        let (is_live, printed) = machine.commit(3, case.change);
        assert!(is_live == (recipe == "systemd") && (is_live || printed.contains("n1  degraded")), "{printed}");
        on(&format!("! systemctl is-active --quiet {}", case.unit));
        // systemd counts the starts of the last ten seconds, which are many here.
        on(&format!("systemctl reset-failed {0} || true; systemctl start {0}", case.unit));
    } else {
        machine.accept(3);
    }
    machine.wait_for(3);
    machine.wait_until_it_is(working);

    // An edit by hand blocks a change of this file until it is discarded.
    on(&format!("echo '# by hand' >> {file}"));
    let (accepted, printed) = machine.commit(4, case.change);
    assert!(!accepted && printed.contains(&file), "{printed}");
    on(&format!("grep 'by hand' {file}; eccfg revert {file}"));
    machine.wait_for(4);
    on(&format!("! grep 'by hand' {file}"));

    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/recipes/scripts");
    for name in ["helpers", recipe] {
        machine.machines.copy("n1", &scripts.join(format!("{name}.sh")), &format!("/root/{name}.sh"));
    }
    on(&format!("RECIPE={recipe} bash -e {recipe}.sh < /dev/null"));
}

#[test]
#[ignore = "system tier"]
fn nginx() {
    play("nginx", Debian::Bookworm);
}

#[test]
#[ignore = "system tier"]
fn systemd() {
    play("systemd", Debian::Bookworm);
}

#[test]
fn own_quadlets_need_control_like_own_units() {
    for directory in ["/etc/systemd/system", "/etc/containers/systemd"] {
        let install = format!("install = [{{ from = 'own', to = '{directory}' }}]");
        let managed = format!("[service.own]\n{install}");
        let files = MemoryFiles::from_texts([("default/services.toml", managed.as_str())]);
        let services = NodeServices::load(&files, &SearchPath::of_node("n1", &[]), &[]).unwrap();
        assert!(services.entries["own"].service.runs_commands, "{directory}");

        let local = format!("[[service]]\nname = 'own'\n{install}");
        let agent = parse_local::<Agent>("agent.toml", local.as_bytes()).unwrap();
        assert!(agent.services[0].runs_commands, "{directory}");
    }
}

/// A test for each recipe on each release of Debian.
macro_rules! recipes {
    ($($name:ident)*; only on 13: $($newer:ident)*) => {
        mod debian_12 {
            $(#[test] #[ignore = "release tier"] fn $name() { super::play(stringify!($name), super::Debian::Bookworm); })*
        }

        mod debian_13 {
            $(#[test] #[ignore = "release tier"] fn $name() { super::play(stringify!($name), super::Debian::Trixie); })*
            $(#[test] #[ignore = "release tier"] fn $newer() { super::play(stringify!($newer), super::Debian::Trixie); })*
        }

        #[test]
        fn every_recipe_has_a_case() {
            let names = config_documents::recipes::Recipes::of_machine(Path::new("/nonexistent")).names().unwrap();
            let mut tested = [$(stringify!($name),)* $(stringify!($newer),)*];
            tested.sort_unstable();
            assert_eq!(tested.as_slice(), names);
        }
    };
}

recipes!(
    apache application bind chrony dovecot exim files haproxy logins nftables nginx opendkim openssh postfix postgresql
    prometheus rsyslog scripts sysctl systemd unbound;
    only on 13: quadlet
);
