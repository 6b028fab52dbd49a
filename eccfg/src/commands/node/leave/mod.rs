//! `eccluster leave`.
//!
//! Invariants: no service is touched, and only the [`disposal`] deletes files. The command acts with the node's
//! certificate alone. All [`objections`] come before the first change, and each step is idempotent, so a second call
//! completes an interrupted one.
//!
//! Non-goal: restoring the machine's original files. That would change its services.

mod addresses;
mod delivery;
mod dependents;
mod disposal;
mod objections;
mod programs;
mod remains;
mod standing;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use ec_client::agent_files;
use ec_wire::text::printable;
use ec_wire::units::HumanDuration;
use ec_wire::{ClientError, NodeRole, ReportState};
use serde::Serialize;

use self::dependents::Dependent;
use self::disposal::Disposal;
use self::programs::{Program, Programs};
use self::remains::{Departure, Ending};
use self::standing::{Standing, is_revoked};
use super::maintain::ask::{Setback, within};
use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::error::{self, CommandError};
use crate::options::CommonOptions;
use crate::prompt::yes_or_no;
use crate::{Environment, Ui, local_agent};

/// Stop managing this machine, and leave its services as they are
///
/// The command first lists what still needs eccluster, and asks for confirmation on a terminal. It then hands over the
/// node's virtual addresses and votes, stops the agent, delivers logs and counts, and removes the node. All services
/// keep running with their current files. The command needs root, but no login. If it is interrupted, run it again.
///
/// If another server has answered, the command deletes this machine's repositories and keys, and a server's
/// admin-password. It keeps the files of the working copy if a service reads them there, or if they are edited.
///
/// The command refuses if the cluster would lose a majority, the last possible owner of a virtual address, or the last
/// log manager. The last node of a cluster may leave.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccluster leave --dry-run
  eccluster leave")]
pub struct Args {
    /// Say what still needs eccluster and whether the node may leave, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
    /// Leave even if no server answers, or if addresses, logs or counts cannot be handed over
    #[arg(long)]
    force: bool,
    /// How long to wait for each step
    #[arg(long, value_name = "DURATION", default_value = "2m")]
    timeout: HumanDuration,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// The output of `--json`.
#[derive(Default, Serialize)]
struct Outcome {
    node: Option<String>,
    /// `None` if this call has changed nothing.
    ending: Option<Ending>,
    dependents: Vec<Dependent>,
    originals: Vec<PathBuf>,
    /// The accounts of the recipe `logins`, which keep their access.
    people: Vec<String>,
    /// What stays of the node's files and data.
    kept: Vec<PathBuf>,
}

struct Leave<'a> {
    args: &'a Args,
    departure: Departure,
    programs: Programs,
    ui: &'a mut Ui,
}

pub fn main(args: &Args) -> ExitCode {
    let environment = Environment::from_process();
    let mut ui = Ui::from_process(&environment);
    ui.set_json(args.json);
    let mut cx = Context::new(environment.of_machine_alone(), CommonOptions::default(), &mut ui);
    let ended = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(run(args, &mut cx)),
        Err(error) => Err(CommandError::caused_by("the runtime cannot start", error)),
    };
    ended.map_or_else(|error| error::report(&error, &mut ui).into(), |()| ExitCode::SUCCESS)
}

async fn run(args: &Args, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let config = cx.environment.machine_config().to_owned();
    let _lock = remains::lock(&config)?;
    let Some(departure) = Departure::open(&config)? else {
        cx.ui.progress("This machine is no node of a cluster")?;
        return show(&Outcome { originals: remains::originals(&config), ..Outcome::default() }, cx.ui);
    };
    let mut outcome = Outcome { node: Some(departure.node.clone()), ..Outcome::default() };
    let client = if departure.ending.is_none() { Some(cx.connect(None, Access::Node).await?) } else { None };
    let programs = Programs::new(&config, &departure.node);
    let mut leave = Leave { args, departure, programs, ui: cx.ui };

    if let Some(client) = client {
        let contact = leave.contact(client).await?;
        outcome.dependents = leave.admit(contact.standing()).await?;
        outcome.people = leave.name_people();
        let announced = leave.disposal(leave.has_other_server(&contact).await);
        leave.announce(announced)?;
        if !args.dry_run {
            let contact = leave.confirm(contact).await?;
            let has_other_server = leave.has_other_server(&contact).await;
            leave.departure.ending = Some(leave.quit_cluster(contact).await?);
            // The agent may have updated the node since the announcement.
            leave.departure.disposal = leave.disposal(has_other_server);
            if leave.departure.disposal != announced {
                leave.announce(leave.departure.disposal)?;
            }
            leave.departure.store()?;
        }
    }
    if args.dry_run {
        leave.ui.progress(format!("{} may leave; nothing was changed", leave.departure.node))?;
    } else {
        outcome.kept = leave.release_machine().await?;
        outcome.ending = leave.departure.ending;
    }
    outcome.originals = remains::originals(&config);
    show(&outcome, cx.ui)
}

/// What the servers say about this node.
enum Contact {
    Registered(Box<Standing>),
    /// It was removed or replaced.
    Revoked,
    NoAnswer,
}

impl Contact {
    fn standing(&self) -> Option<&Standing> {
        match self {
            Self::Registered(standing) => Some(standing),
            Self::Revoked | Self::NoAnswer => None,
        }
    }
}

impl Leave<'_> {
    async fn contact(&mut self, client: ConfigClient) -> Result<Contact, CommandError> {
        add_servers(&client, &self.departure.servers)?;
        match Standing::read(client, &self.departure.node).await {
            Ok(standing) => Ok(Contact::Registered(Box::new(standing))),
            Err(error) if is_revoked(&error) => Ok(Contact::Revoked),
            Err(_) if self.args.force => Ok(Contact::NoAnswer),
            Err(error) => Err(CommandError::caused_by("the servers cannot be asked, so nothing was changed", error)
                .or_hint("if the cluster is gone for good, --force ends the management without it")),
        }
    }

    /// Names what still needs eccluster, and fails if the cluster cannot do without the node.
    async fn admit(&mut self, standing: Option<&Standing>) -> Result<Vec<Dependent>, CommandError> {
        let dependents = dependents::find(&self.departure, standing).await;
        self.ui.progress(if dependents.is_empty() {
            "Found nothing that still needs eccluster"
        } else {
            "These still need eccluster:"
        })?;
        for dependent in &dependents {
            self.ui.progress(format!("  {}", printable(&dependent.message)))?;
        }
        self.hear_objections(standing).await?;
        Ok(dependents)
    }

    /// After the departure, no commit can lock these people out.
    fn name_people(&mut self) -> Vec<String> {
        let people = remains::people(&self.departure.config);
        if !people.is_empty() {
            let names = printable(&people.join(", "));
            self.ui.warning(format!("these people of `logins` keep their SSH keys and sudo rules here: {names}"));
        }
        people
    }

    async fn has_other_server(&self, contact: &Contact) -> bool {
        match contact {
            // Unless it is the last node, only another server can remove it.
            Contact::Registered(standing) => !standing.is_last(),
            // This machine's own server may have given that answer.
            Contact::Revoked => !self.programs.is_running(Program::Server).await,
            Contact::NoAnswer => false,
        }
    }

    fn disposal(&self, has_other_server: bool) -> Disposal {
        let may_be_read = dependents::may_read_in_place(&self.departure);
        Disposal::decide(&self.departure.working_copy(), has_other_server, may_be_read)
    }

    fn announce(&mut self, disposal: Disposal) -> Result<(), CommandError> {
        Ok(self.ui.progress(disposal.describe(&self.departure.working_copy()))?)
    }

    async fn hear_objections(&mut self, standing: Option<&Standing>) -> Result<(), CommandError> {
        let Some(standing) = standing else { return Ok(()) };
        for objection in objections::find(standing, &self.programs).await? {
            if !(self.args.force && objection.yields_to_force) {
                let message = format!("{} cannot leave: {}", standing.node, objection.why);
                return Err(CommandError::failed(message).or_hint(&objection.remedy));
            }
            self.ui.warning(objection.why);
        }
        Ok(())
    }

    /// Asks on a terminal. Scripts are not asked. Returns what the servers say after the answer, which may take hours.
    async fn confirm(&mut self, contact: Contact) -> Result<Contact, CommandError> {
        let Some(terminal) = self.ui.terminal().filter(|_| !self.args.yes) else { return Ok(contact) };
        let node = &self.departure.node;
        let question = if contact.standing().is_some_and(Standing::is_last) {
            format!("{node} is the last node. End the cluster?")
        } else {
            format!("Take {node} out of its cluster?")
        };
        let agrees =
            yes_or_no(terminal, &question, false).map_err(|error| CommandError::caused_by("no answer", error))?;
        if !agrees {
            return Err(CommandError::failed(format!("{node} has not left")));
        }
        let Contact::Registered(earlier) = contact else { return Ok(contact) };
        let contact = self.contact(earlier.client).await?;
        self.hear_objections(contact.standing()).await?;
        Ok(contact)
    }

    async fn quit_cluster(&mut self, contact: Contact) -> Result<Ending, CommandError> {
        let standing = match contact {
            Contact::Registered(standing) => standing,
            Contact::Revoked => return self.stop_agent().await.map(|()| Ending::Removed),
            Contact::NoAnswer => return self.stop_agent().await.map(|()| Ending::StillRegistered),
        };
        if standing.is_last() {
            self.stop_agent().await?;
            self.deliver(&standing).await?;
            return Ok(Ending::ClusterEnded);
        }
        // DuraVIP reads its members in the working copy, and its checks may ask the agent. So the agent stops afterwards.
        self.hand_over_addresses(&standing).await?;
        self.stop_agent().await?;
        self.give_up_vote(&standing).await?;
        self.deliver(&standing).await?;
        self.remove_node(&standing).await?;
        Ok(Ending::Removed)
    }

    async fn hand_over_addresses(&mut self, standing: &Standing) -> Result<(), CommandError> {
        let handed = addresses::hand_over(standing, &self.programs, self.timeout(), self.ui).await;
        self.unless_forced("its virtual addresses are not handed over", handed)
    }

    /// No later agent would complete an update that this one leaves unfinished.
    async fn stop_agent(&mut self) -> Result<(), CommandError> {
        let rested = within(self.timeout(), || is_at_rest(&self.departure.node)).await;
        self.unless_forced("its agent is busy", rested)?;
        self.stop(Program::Agent).await?;
        if self.departure.agent_data().is_some_and(|data| agent_files::is_interrupted(&data)) {
            let remedy = Setback::Failed("start the agent, which completes it".to_owned());
            self.unless_forced("an update was interrupted", Err(remedy))?;
        }
        Ok(())
    }

    /// A removed node could not ask whether its vote still counts, so it becomes a learner first.
    async fn give_up_vote(&mut self, standing: &Standing) -> Result<(), CommandError> {
        if !standing.is_server() {
            return Ok(());
        }
        let demoted = async {
            within(self.timeout(), || async { Ok(standing.client.demote(&standing.node).await?) }).await?;
            within(self.timeout(), || become_learner(standing, &self.programs)).await
        };
        demoted.await.map_err(|setback| self.stopped("its server's vote is not handed over", &setback, AGAIN))?;
        Ok(self.ui.progress("The other servers no longer need this one")?)
    }

    async fn deliver(&mut self, standing: &Standing) -> Result<(), CommandError> {
        for program in [Program::Cidr, Program::Logd] {
            if !self.programs.is_in_use(program).await {
                continue;
            }
            let (what, delivered) = match program {
                Program::Cidr => ("counts", delivery::counts(standing, &self.programs, self.timeout(), self.ui).await),
                _ => ("logs", delivery::logs(standing, &self.programs, self.timeout()).await),
            };
            if delivered.is_ok() {
                self.ui.progress(format!("Delivered the {what}"))?;
            }
            self.unless_forced(&format!("its {what} are not delivered"), delivered)?;
            self.stop(program).await?;
        }
        Ok(())
    }

    /// Another server has to do it: this machine's own one could not commit `cluster.toml` after its removal.
    async fn remove_node(&mut self, standing: &Standing) -> Result<(), CommandError> {
        self.departure.servers = standing.other_servers();
        self.departure.store()?;
        add_servers(&standing.client, &self.departure.servers)?;
        self.stop(Program::Duravip).await?;
        self.stop(Program::Server).await?;
        let remove = || async {
            match standing.client.remove_node(&standing.node).await {
                // The answer to an earlier attempt was lost.
                Err(error) if is_revoked(&error) => Ok(()),
                removed => Ok(removed?),
            }
        };
        within(self.timeout(), remove).await.map_err(|setback| self.stopped("it is not removed", &setback, AGAIN))
    }

    /// Stops what still runs, and makes way for a later enrolment. Returns the places that stay.
    async fn release_machine(&mut self) -> Result<Vec<PathBuf>, CommandError> {
        for program in Program::ALL {
            self.stop(program).await?;
        }
        let kept = self.departure.archive(self.ui)?;
        let node = &self.departure.node;
        self.ui
            .progress(format!("{node} has left its cluster. Its services keep running with their current files."))?;
        match self.departure.ending {
            Some(Ending::StillRegistered) => self.ui.warning(format!(
                "no server has answered, so nothing was handed over; if the cluster exists, run `eccfg node remove {node}` there"
            )),
            Some(Ending::ClusterEnded) => self.ui.progress("It was the last node, so the cluster has ended.")?,
            _ => self.ui.note(format!(
                "global/cluster.toml keeps the entry of {node} if you have edited that entry, or if other files need it"
            )),
        }
        Ok(kept)
    }

    async fn stop(&mut self, program: Program) -> Result<(), CommandError> {
        let was_in_use = self.programs.is_in_use(program).await;
        let stopped = self.programs.stop(program, self.timeout()).await;
        stopped.map_err(|setback| self.stopped(&format!("{} does not stop", program.unit()), &setback, AGAIN))?;
        if was_in_use {
            self.ui.progress(format!("Stopped {}", program.unit()))?;
        }
        Ok(())
    }

    /// Makes an error of a step that has failed, or with `--force` a warning.
    fn unless_forced(&mut self, what: &str, taken: Result<(), Setback>) -> Result<(), CommandError> {
        let Err(setback) = taken else { return Ok(()) };
        if !self.args.force {
            return Err(self.stopped(what, &setback, &format!("{AGAIN}; --force continues without this step")));
        }
        self.ui.warning(format!("{what}: {}", setback.why()));
        Ok(())
    }

    fn stopped(&self, what: &str, setback: &Setback, hint: &str) -> CommandError {
        let message = format!("{} has not left yet, because {what}: {}", self.departure.node, setback.why());
        CommandError::failed(printable(&message)).or_hint(hint)
    }

    fn timeout(&self) -> Duration {
        self.args.timeout.get()
    }
}

const AGAIN: &str = "when the cause is removed, run `eccluster leave` again";

fn add_servers(client: &ConfigClient, urls: &[String]) -> Result<(), ClientError> {
    let mut servers = client.api().known_servers();
    for url in urls {
        let server = url.parse()?;
        if !servers.contains(&server) {
            servers.push(server);
        }
    }
    client.api().set_servers(servers)
}

async fn is_at_rest(node: &str) -> Result<(), Setback> {
    let report = local_agent::status_of(node).await.and_then(|status| status.report);
    match report.map(|report| report.state) {
        Some(ReportState::Fetched | ReportState::Checked | ReportState::Applied) => {
            Err(Setback::NotYet("an update is running".to_owned()))
        }
        _ => Ok(()),
    }
}

/// One attempt. A leader goes on leading without its vote, so it has to step down too.
async fn become_learner(standing: &Standing, programs: &Programs) -> Result<(), Setback> {
    let cluster = standing.client.cluster().await?;
    let votes = cluster.members.iter().any(|member| member.node == standing.node && member.role == NodeRole::Voter);
    let leads = cluster.leader.as_ref() == Some(&standing.node);
    if leads && !votes {
        programs.ask::<bool>(Program::Server, "step-down", serde_json::json!({})).await?;
    }
    if votes || leads || cluster.leader.is_none() {
        return Err(Setback::NotYet("the other servers still need it, so do not switch it off".to_owned()));
    }
    Ok(())
}

fn show(outcome: &Outcome, ui: &mut Ui) -> Result<(), CommandError> {
    if ui.json() {
        return Ok(ui.json_document(outcome)?);
    }
    for (title, paths) in [
        ("The originals of the files that the agent has replaced are saved in:", &outcome.originals),
        ("What stays of the node is in:", &outcome.kept),
    ] {
        if !paths.is_empty() {
            ui.line(title)?;
        }
        for path in paths {
            ui.line(format!("  {}", path.display()))?;
        }
    }
    if outcome.ending.is_some() {
        ui.line("The services keep their files. Before you give the machine away, rotate the secrets in those.")?;
    }
    Ok(())
}
