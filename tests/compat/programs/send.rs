//! Counts addresses: reads `SERIES ADDRESS AMOUNT` from standard input, sends each line to the `cidr` daemon of this machine, and prints
//! what the daemon answers. `example-send udp:ADDRESS` sends datagrams instead.

use std::io::BufRead as _;
use std::net::{IpAddr, SocketAddr};

use cidr_client::{BATCH_EVENTS, Datagrams, Sender, Sent, default_socket};

fn parse(line: &str) -> anyhow::Result<(String, IpAddr, i32)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [series, address, amount] = fields[..] else { anyhow::bail!("three fields, please: {line:?}") };
    Ok((series.to_owned(), address.parse()?, amount.parse()?))
}

fn main() -> anyhow::Result<()> {
    let lines = std::io::stdin().lock().lines();
    if let Some(target) = std::env::args().nth(1) {
        let address: SocketAddr = target.trim_start_matches("udp:").parse()?;
        let mut datagrams: Datagrams = Datagrams::to(address)?;
        for line in lines {
            let (series, address, amount) = parse(&line?)?;
            datagrams.add(&series, address, amount)?;
        }
        datagrams.flush()?;
        return Ok(());
    }
    let mut sender: Sender =
        if default_socket().exists() { Sender::connect_at(&default_socket())? } else { Sender::connect()? };
    for (number, line) in lines.enumerate() {
        let (series, address, amount) = parse(&line?)?;
        sender.add(&series, address, amount)?;
        if number % BATCH_EVENTS == 0 {
            sender.flush()?;
        }
    }
    let Sent { counted, refused, answer } = sender.finish()?;
    println!("{counted} {refused} {answer}");
    Ok(())
}
