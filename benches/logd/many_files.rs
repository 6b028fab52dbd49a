//! A node that reads many files at its first start. The cost should grow like their number.

use std::time::{Duration, Instant};

use lab::logs::Lab;

use super::cpu;

const LINES_PER_FILE: u64 = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub fn compare() {
    println!("files  seconds  processor seconds");
    let few = measure(1_000);
    let many = measure(9_000);
    println!("nine times the files cost {:.1} times as much", many.div_duration_f64(few));
}

/// Returns the processor time until all lines are in the journal.
fn measure(files: u64) -> Duration {
    let mut lab = Lab::new(&["n1"], "[log.web]\ninput = \"file:{dir}/sites/*.log\"\n");
    std::fs::create_dir(lab.path("sites")).unwrap();
    for site in 0..files {
        let lines: String =
            (0..LINES_PER_FILE).map(|line| format!("site{site}.example GET /page/{line} 200\n")).collect();
        std::fs::write(lab.path(&format!("sites/{site}.log")), lines).unwrap();
    }
    let started = Instant::now();
    lab.start("n1");
    while lab.metric("n1", "logd_lines_total{log=\"web\"}") < Some(files * LINES_PER_FILE) {
        std::thread::sleep(POLL_INTERVAL);
    }
    let used = cpu(lab.pid("n1"));
    println!("{files:>5}  {:>7.2}  {:>17.2}", started.elapsed().as_secs_f64(), used.as_secs_f64());
    used
}
