//! What permissions and logins cost.
//!
//!     cargo bench -p eccluster --bench accounts
//!
//! Decides about files for 1,000 accounts with 10,000 patterns, and for one account that has all of them. Then users
//! log in at a server for ten seconds, and for ten more while 200 addresses guess passwords: prints the processor time
//! that the guesses add, and how long a login takes. Checks of wrong passwords have a budget of half a processor; the
//! rest is the cost of their requests.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::hint::black_box;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ecconfigd_replica::entry::{GrantRecord, Limits, RepoName, Role};
use ecconfigd_replica::state::{Action, Permissions};
use reqwest::Client;

const USERS: usize = 1_000;
const PATTERNS: usize = 10_000;
const GUESSERS: u8 = 200;
const LOGINS: u32 = 50;
/// The time of the logins, without and with guesses.
const PHASE: Duration = Duration::from_secs(10);
const PASSWORD: &str = "correct horse";

fn main() {
    decisions();
    logins();
}

/// Every fifth pattern is a glob.
fn pattern(number: usize) -> String {
    match number % 5 {
        0 => format!("default:*/service{number}/**"),
        1 => format!("*:default/shared{number}"),
        _ => format!("default:default/service{number}/**"),
    }
}

fn permissions(patterns: std::ops::Range<usize>) -> Permissions {
    let limits = Limits { paths: patterns.map(pattern).collect(), ..Limits::default() };
    Permissions::new(vec![GrantRecord { role: Role::Committer, limits }], None)
}

fn decisions() {
    let each = PATTERNS / USERS;
    let users: Vec<Permissions> = (0..USERS).map(|user| permissions(user * each..(user + 1) * each)).collect();
    let one = [permissions(0..PATTERNS)];
    let repo: RepoName = "default".parse().unwrap();
    let paths: Vec<String> = (0..PATTERNS).map(|number| format!("default/service{number}/conf.d/site.conf")).collect();
    for (what, users) in [("1,000 accounts with 10 patterns each", &users[..]), ("one account with 10,000", &one[..])] {
        let begun = Instant::now();
        let (mut allowed, mut count) = (0, 0);
        for round in 0..100 {
            for (number, path) in paths.iter().enumerate() {
                let user = &users[(number / each + round) % users.len()];
                allowed += usize::from(black_box(user.allow(Action::WritePath(&repo, path.as_bytes()))));
                count += 1;
            }
        }
        let each_ns = begun.elapsed().as_nanos() / count;
        println!("a decision, {what:<37} {each_ns:>6} ns   ({allowed} allowed)");
    }
}

fn client(server: &lab::Server, address: IpAddr) -> Client {
    let ca = std::fs::read_to_string(server.ca()).unwrap();
    let tls = ec_daemon::identity::tls::client_config(&ca, None).unwrap();
    let builder = Client::builder().tls_backend_preconfigured(tls).no_proxy().local_address(address);
    builder.timeout(Duration::from_secs(30)).build().unwrap()
}

fn logins() {
    let server = lab::Server::start();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    runtime.block_on(async {
        let whoami = format!("{}/api/v1/whoami", server.url());
        let admin = std::fs::read_to_string(server.password_file()).unwrap();
        let office = client(&server, Ipv4Addr::LOCALHOST.into());
        for user in 0..2 * LOGINS {
            let request = office.post(format!("{}/api/v1/users/user{user}", server.url()));
            let account = serde_json::json!({ "role": "reader", "password": PASSWORD });
            let made = request.basic_auth("admin", Some(admin.trim())).json(&account).send().await.unwrap();
            assert_eq!(made.status(), 201);
        }
        let alone = log_in(&server, &office, 0).await;
        let (stop, guesses) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let guessers = (1..=GUESSERS).map(|number| {
            let client = client(&server, Ipv4Addr::new(127, 1, 0, number).into());
            let (stop, guesses, whoami) = (stop.clone(), guesses.clone(), whoami.clone());
            tokio::spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    let guess = format!("guess {}", guesses.fetch_add(1, Ordering::Relaxed));
                    let sent = client.get(&whoami).basic_auth("user0", Some(guess)).send().await;
                    assert!(sent.is_ok_and(|answer| !answer.status().is_success()));
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            })
        });
        let guessers: Vec<_> = guessers.collect();
        let during = log_in(&server, &office, LOGINS).await;
        stop.store(true, Ordering::Relaxed);
        for guesser in guessers {
            guesser.await.unwrap();
        }
        println!(
            "{} guesses of {GUESSERS} addresses cost {:.0} % of a processor",
            guesses.load(Ordering::Relaxed),
            100.0 * (during.cpu.as_secs_f64() - alone.cpu.as_secs_f64()) / PHASE.as_secs_f64()
        );
        for (when, Phase { median, longest, .. }) in [("alone", alone), ("meanwhile", during)] {
            println!("a first login {when:<9}: median {median:?}, longest {longest:?}");
        }
    });
}

/// What the logins of a phase took.
struct Phase {
    /// Of the server, which serves the guesses as well.
    cpu: Duration,
    median: Duration,
    longest: Duration,
}

/// Logs in as one user after the other, from `first` on, each for the first time.
async fn log_in(server: &lab::Server, office: &Client, first: u32) -> Phase {
    let (begun, before) = (Instant::now(), cpu_time(server.pid()));
    let mut took = Vec::new();
    for number in 0..LOGINS {
        tokio::time::sleep_until((begun + PHASE * number / LOGINS).into()).await;
        let sent = Instant::now();
        let request = office.get(format!("{}/api/v1/whoami", server.url()));
        let request = request.basic_auth(format!("user{}", first + number), Some(PASSWORD));
        assert_eq!(request.send().await.unwrap().status(), 200);
        took.push(sent.elapsed());
    }
    tokio::time::sleep_until((begun + PHASE).into()).await;
    let cpu = cpu_time(server.pid()) - before;
    took.sort();
    Phase { cpu, median: took[took.len() / 2], longest: took[took.len() - 1] }
}

/// The processor time of a process and its threads so far.
fn cpu_time(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit_once(") ").unwrap().1.split(' ').collect();
    let ticks: u64 = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
    // USER_HZ is 100 on every architecture that Linux has today.
    Duration::from_millis(ticks * 10)
}
