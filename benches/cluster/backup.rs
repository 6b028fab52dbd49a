//! Commits while a gigabyte is backed up, compared with commits alone in the same run.

use std::io::Write as _;

use aws_lc_rs::rand::SecureRandom as _;
use ec_daemon::client::{ApiClient, Call};
use ec_wire::BackupRequest;
use lab::voters::{Ecconfigd, commit, head};

use crate::{CLIENTS, commits_in_a_second};

const FILES: usize = 20;
const FILE_BYTES: usize = 50 << 20;
const ROUNDS: usize = 3;
const SECONDS_ALONE: usize = 8;

pub async fn measure(ecconfigd: &Ecconfigd) {
    let leader = ecconfigd.leader().await;
    let client = ecconfigd.client(leader);
    let mut base = head(&client).await.unwrap().revision;
    for number in 0..FILES {
        // Nothing that compresses.
        let mut content = vec![0; FILE_BYTES];
        aws_lc_rs::rand::SystemRandom::new().fill(&mut content).unwrap();
        base = commit(&client, base, &format!("default/large{number}"), &content).await.unwrap();
    }
    let clients: Vec<ApiClient> = (0..CLIENTS).map(|_| ecconfigd.client(leader)).collect();
    let (mut alone, mut during, mut second) = (Vec::new(), Vec::new(), 1_000);
    for round in 0..=ROUNDS {
        for _ in 0..SECONDS_ALONE {
            second += 1;
            alone.push(commits_in_a_second(&clients, second).await);
        }
        let backup = tokio::spawn(save(ecconfigd.client(leader)));
        while !backup.is_finished() {
            second += 1;
            during.push(commits_in_a_second(&clients, second).await);
        }
        let bytes = backup.await.unwrap();
        println!("a backup of {} MiB took {} s", bytes >> 20, during.len());
        if round == 0 {
            // The first round warms up caches and connections.
            (alone, during) = (Vec::new(), Vec::new());
        }
    }
    let rate = |commits: &[usize]| commits.iter().sum::<usize>() as f64 / commits.len() as f64;
    let (alone, during) = (rate(&alone), rate(&during));
    println!(
        "commits per second, {CLIENTS} clients: alone {alone:.0}, during a backup {during:.0}, ratio {:.2}",
        during / alone
    );
}

/// Writes a backup to a file on the disk that the servers use.
async fn save(client: ApiClient) -> usize {
    let (_, recipient) = ec_daemon::backup::new_key();
    let request = BackupRequest { recipients: vec![recipient], ..BackupRequest::default() };
    let call = Call::post("/api/v1/backup").json(&request).unwrap().streaming(lab::DEADLINE);
    let (mut reply, mut file) = (client.send(call).await.unwrap(), tempfile::tempfile().unwrap());
    let mut bytes = 0;
    while let Some(piece) = reply.chunk().await.unwrap() {
        file.write_all(&piece).unwrap();
        bytes += piece.len();
    }
    bytes
}
