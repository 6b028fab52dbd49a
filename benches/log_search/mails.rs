//! Generated logs of Postfix relays, in the files that a manager writes.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use lab::Random;
use logd::manager::time_index::index_path;
use logd::path::rfc3339_local;

/// About what the five lines of a mail have.
const MAIL_BYTES: u64 = 750;

/// Writes so many bytes between two times, and returns the queue id of a mail. Times are multiples of `unit_us`.
pub fn write(
    path: &Path,
    node: &str,
    (from_us, to_us): (u64, u64),
    bytes: u64,
    unit_us: u64,
    random: &mut Random,
) -> String {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let (mut text, mut times) = (BufWriter::new(File::create(path).unwrap()), Vec::new());
    // Nearly every line gets an entry of its own in `.times`, which is the most that they can take.
    let step_us = (to_us - from_us) / (bytes / MAIL_BYTES * 5).max(1);
    let (mut time_us, mut offset, mut id) = (from_us, 0, String::new());
    while time_us + 10 * step_us < to_us {
        id = format!("{:010X}", random.below(1 << 40));
        for (program, message) in mail(random) {
            time_us += random.below(2 * step_us);
            let line = format!("{} {node} postfix/{program}: {id}: {message}\n", &rfc3339_local(time_us)[..19]);
            text.write_all(line.as_bytes()).unwrap();
            times.extend([offset, time_us - time_us % unit_us].map(u64::to_le_bytes).concat());
            offset += line.len() as u64;
        }
    }
    text.into_inner().unwrap().set_modified(UNIX_EPOCH + Duration::from_micros(time_us)).unwrap();
    fs::write(index_path(path), times).unwrap();
    id
}

fn mail(random: &mut Random) -> [(String, String); 5] {
    let (from, to, process) = (random.below(5_000), random.below(20_000), 1_000 + random.below(30_000));
    let address = |domain: u64| format!("10.{}.{}.{}", domain % 199, domain % 251, domain % 83);
    let sender = format!("user{}@sender{from}.example", random.below(200));
    let recipient = format!("person{}@domain{to}.example", random.below(50_000));
    let (message, size, delay) = (random.below(u64::MAX), random.below(200_000), random.below(900));
    let answer = match random.below(50) {
        0 => "dsn=5.1.1, status=bounced (550 5.1.1 User unknown)".into(),
        _ => format!("dsn=2.0.0, status=sent (250 2.0.0 Ok: queued as {:010X})", random.below(1 << 40)),
    };
    let delays = format!("delay={}.{}, delays=0.0{}/0/0.{}/0.{delay}", delay / 100, delay % 10, delay % 7, delay % 53);
    [
        (format!("smtpd[{process}]"), format!("client=mail.sender{from}.example[{}]", address(from))),
        (format!("cleanup[{}]", process + 1), format!("message-id=<{message:x}@sender{from}.example>")),
        ("qmgr[812]".into(), format!("from=<{sender}>, size={size}, nrcpt=1 (queue active)")),
        (
            format!("smtp[{}]", process + 2),
            format!("to=<{recipient}>, relay=mx.domain{to}.example[{}]:25, {delays}, {answer}", address(to)),
        ),
        ("qmgr[812]".into(), "removed".into()),
    ]
}
