//! How long a change takes until a real nginx serves it on all machines, with eccluster and with Ansible.
//!
//!     cargo bench -p eccluster --bench nginx [-- MACHINES [ROUNDS]]
//!
//! The limit is `nginx -t` and a reload, started on all machines at once. The three tools take turns on the same
//! machines, and each changes a site of its own. The first machine is also the server, and runs both tools' commands.
//! For 100 ms after a reload, old and new workers both answer. A change counts as served once the old ones have stopped.
//! eccluster is set up as in the quickstart. Ansible is Debian's, over ssh with pipelining and without facts.
//!
//! Needs root, debootstrap and systemd-container. `ECCLUSTER_BIN` names another binary, for a comparison.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::io::{Write as _, read_to_string};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use lab::DEADLINE;
use lab::machines::Machines;

const PACKAGES: &[&str] = &["ansible-core", "ca-certificates", "git", "nginx-light", "openssh-server"];
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The sites of the other tools are outside of `/etc/nginx`, so that the agents ignore them.
const SET_UP_SERVICE: &str = r#"
eccfg bootstrap --clustername default --wc conf
cd conf
printf '[service.nginx]\nuse = "nginx"\n' > default/services.toml
eccfg commit --add-all -m 'Run nginx' --wait
echo 'include /srv/*.conf;' > /etc/nginx/conf.d/others.conf
eccfg adopt nginx --wait
eccfg pull
"#;

/// Prints the public key. The variable `machines` has their names.
const SET_UP_ANSIBLE: &str = r#"
ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519
ssh-keyscan -t ed25519 $machines > .ssh/known_hosts
printf '%s\n' $machines > inventory
cat > ansible.cfg <<'END'
[defaults]
inventory = inventory
interpreter_python = /usr/bin/python3
[ssh_connection]
pipelining = true
ssh_args = -o ControlMaster=auto -o ControlPersist=30m
END
cat > playbook.yml <<'END'
- hosts: all
  gather_facts: false
  tasks:
    - copy: { src: ansible.conf, dest: /srv/ansible.conf, mode: "0644" }
      notify: changed
  handlers:
    - command: nginx -t
      listen: changed
    - systemd: { name: nginx, state: reloaded }
      listen: changed
END
cat .ssh/id_ed25519.pub
"#;

/// A way to change a site.
struct Tool {
    name: &'static str,
    port: u16,
    /// Where the operator edits the site.
    file: &'static str,
    command: &'static str,
    /// Otherwise, the command runs on the first machine.
    runs_everywhere: bool,
}

/// The limit is first.
const TOOLS: [Tool; 3] = [
    Tool {
        name: "nginx -t, reload",
        port: 8001,
        file: "/srv/limit.conf",
        command: "nginx -t; systemctl reload nginx",
        runs_everywhere: true,
    },
    Tool {
        name: "eccluster",
        port: 8002,
        file: "conf/default/nginx/conf.d/eccluster.conf",
        command: "cd conf; eccfg commit --add-all -m Change --wait",
        runs_everywhere: false,
    },
    Tool {
        name: "Ansible",
        port: 8003,
        file: "ansible.conf",
        command: "ansible-playbook playbook.yml",
        runs_everywhere: false,
    },
];

/// The times of one change, from the start of its command.
struct Sample {
    served_ms: f64,
    returned_ms: f64,
}

/// When a command ran, in seconds since 1970.
struct Run {
    begun_s: f64,
    ended_s: f64,
}

fn main() {
    let mut numbers = std::env::args().skip(1).filter_map(|argument| argument.parse::<usize>().ok());
    let count = numbers.next().unwrap_or(3);
    let rounds = numbers.next().unwrap_or(15);
    assert!(count > 0 && rounds > 0, "the numbers of machines and rounds must be at least 1");
    let names: Vec<String> = (1..=count).map(|number| format!("web{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let machines = Machines::boot(&names, PACKAGES);
    set_up_eccluster(&machines, &names);
    set_up_ansible(&machines, &names);

    // The first change opens the ports, and the connections of ssh.
    for tool in &TOOLS {
        change(&machines, &names, tool, "first");
    }
    let mut samples: [Vec<Sample>; 3] = Default::default();
    for round in 0..rounds {
        for (tool, of_tool) in TOOLS.iter().zip(&mut samples) {
            of_tool.push(change(&machines, &names, tool, &format!("change{round}")));
        }
    }

    println!("machines: {count}; medians of {rounds} rounds");
    let limit_ms = median(samples[0].iter().map(|sample| sample.served_ms));
    for (tool, of_tool) in TOOLS.iter().zip(&samples) {
        let served_ms = median(of_tool.iter().map(|sample| sample.served_ms));
        let returned_ms = median(of_tool.iter().map(|sample| sample.returned_ms));
        let ratio = served_ms / limit_ms;
        println!("{:<17} served {served_ms:>6.0} ms   ratio {ratio:>5.2}   returned {returned_ms:>6.0} ms", tool.name);
    }
}

fn set_up_eccluster(machines: &Machines, names: &[&str]) {
    machines.run(names[0], "/opt/eccluster install; eccluster init");
    for name in &names[1..] {
        let token = machines.run(names[0], "eccfg node token --client");
        machines.run(name, &format!("/opt/eccluster install; eccluster join {} --server {}", token.trim(), names[0]));
    }
    machines.run(names[0], SET_UP_SERVICE);
}

fn set_up_ansible(machines: &Machines, names: &[&str]) {
    for name in names {
        machines.run(name, "mkdir -p .ssh; systemctl start ssh");
    }
    let key = machines.run(names[0], &format!("machines='{}'{SET_UP_ANSIBLE}", names.join(" ")));
    for name in names {
        machines.run(name, &format!("echo '{}' > .ssh/authorized_keys", key.trim()));
    }
}

/// Makes the tool's site answer with `text`.
fn change(machines: &Machines, names: &[&str], tool: &Tool, text: &str) -> Sample {
    let operated = if tool.runs_everywhere { names } else { &names[..1] };
    for name in operated {
        machines.run(name, &format!("echo 'server {{ listen {}; return 200 {text}; }}' > {}", tool.port, tool.file));
    }
    // The workers from before the last reload have ended.
    for name in names {
        machines.wait(name, "test $(pgrep --count --exact nginx) = $((1 + $(getconf _NPROCESSORS_ONLN)))");
    }

    let addresses: Vec<String> = (1..=names.len()).map(|number| format!("10.78.0.{number}:{}", tool.port)).collect();
    let mut idle = Vec::new();
    machines.in_network(|| idle.extend(addresses.iter().filter_map(|address| request(address, "1.1").ok())));

    let mut served_s = 0.0;
    let runs: Vec<Run> = thread::scope(|scope| {
        let mut commands = Vec::new();
        for name in operated {
            commands.push(scope.spawn(move || run_timed(machines, name, tool.command)));
        }
        machines.in_network(|| served_s = wait_until_served(idle, &addresses, text));
        commands.into_iter().map(|command| command.join().unwrap()).collect()
    });
    let begun_s = runs.iter().map(|run| run.begun_s).reduce(f64::min).unwrap();
    let ended_s = runs.iter().map(|run| run.ended_s).reduce(f64::max).unwrap();
    Sample { served_ms: (served_s - begun_s) * 1e3, returned_ms: (ended_s - begun_s) * 1e3 }
}

/// The shell reads the clock, so that entering the machine does not count.
fn run_timed(machines: &Machines, name: &str, command: &str) -> Run {
    let script = format!("begun=$EPOCHREALTIME; {{ {command}; }} < /dev/null >&2; echo $begun $EPOCHREALTIME");
    let printed = machines.run(name, &script);
    let (begun, ended) = printed.trim().split_once(' ').unwrap();
    Run { begun_s: begun.parse().unwrap(), ended_s: ended.parse().unwrap() }
}

/// Returns when the last machine has answered with `text`, in seconds since 1970.
///
/// The old workers close the `idle` connections when they stop accepting new ones.
fn wait_until_served(idle: Vec<TcpStream>, addresses: &[String], text: &str) -> f64 {
    let begun = Instant::now();
    for stream in idle {
        read_to_string(stream).unwrap();
    }
    for address in addresses {
        while !request(address, "1.0").and_then(read_to_string).is_ok_and(|answer| answer.ends_with(text)) {
            assert!(begun.elapsed() < DEADLINE, "{address} does not serve {text}");
            thread::sleep(POLL_INTERVAL);
        }
    }
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64()
}

/// With version 1.1, nginx keeps the connection open after its answer.
fn request(address: &str, http_version: &str) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    stream.write_all(format!("GET / HTTP/{http_version}\r\nHost: bench\r\n\r\n").as_bytes())?;
    Ok(stream)
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
