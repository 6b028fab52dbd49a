//! `eccfg import --ansible`: joins the layers of a project with what the working copy has, and stores its secrets.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use config_documents::location::KeyPath;
use config_documents::schema::cluster::{RawCluster, RawNode};
use config_documents::secrets::{Reference, path_of};
use config_documents::{DirFiles, Files};
use config_plan::credentials;
use config_plan::templates::{Dialect, Edition, NEWEST_RULES, RULES_FILE, Rules};
use ec_wire::SecretGrant;
use repos::worktree::WorkingCopy;

use super::output::{Outcome, read, refuse_existing, store};
use crate::commands::secret;
use crate::context::{Context, DEFAULT_SUBCLUSTER, blocking};
use crate::error::CommandError;
use crate::import::ansible::{Layers, Listing, Project};
use crate::import::{self, CLUSTER};
use crate::working_copy::CopyMetadata;

#[derive(clap::Args, Debug)]
#[group(id = "ansible-options")]
pub struct Options {
    /// Its inventory, in INI or YAML [default: as in ansible.cfg, else inventory or hosts in DIR]
    #[arg(long, value_name = "PATH", requires = "ansible")]
    inventory: Option<PathBuf>,
    /// Compare the variables and groups of every host with ansible-inventory; exit with 1 if any differ
    #[arg(long, requires = "ansible")]
    verify: bool,
    /// Let ansible-vault decrypt with this password, and store the values on the servers as secrets
    #[arg(long, value_name = "FILE", requires = "ansible")]
    vault_password_file: Option<PathBuf>,
    /// A service that may use those secrets; repeat it for more
    #[arg(long, value_name = "SERVICE", requires = "vault_password_file")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    vault_service: Vec<String>,
    /// Skip vault files that are not decrypted, even though their variables may then get values from other files
    #[arg(long, requires = "ansible")]
    skip_vault: bool,
}

/// Files with their text.
type Documents = Vec<(PathBuf, String)>;

pub async fn run(
    directory: &Path,
    options: &Options,
    root: PathBuf,
    force: bool,
    cx: &mut Context<'_>,
) -> Result<Outcome, CommandError> {
    let absolute = |path: &Option<PathBuf>| path.as_ref().map(|path| cx.environment.absolute(path));
    let project = Project {
        directory: cx.environment.absolute(directory),
        inventory: absolute(&options.inventory),
        vault_password_file: absolute(&options.vault_password_file),
        environment: cx.environment.clone(),
    };
    let verify = options.verify;
    let skip_vault = options.skip_vault;
    let mut draft = blocking(move || {
        let layers = import::ansible::import(&project).map_err(failed)?;
        if !skip_vault {
            refuse_doubts(&layers.doubts)?;
        }
        let listing = verify.then(|| Listing::fetch(&project, &layers)).transpose().map_err(failed)?;
        Draft::new(layers, listing, root, force)
    })
    .await?;
    draft.store_secrets(&options.vault_service, cx).await?;
    blocking(move || draft.write()).await
}

/// An import against which nothing speaks. Nothing is stored or written yet.
struct Draft {
    layers: Layers,
    listing: Option<Listing>,
    root: PathBuf,
    documents: Documents,
    /// The entries that `cluster.toml` will have for this subcluster, in its order.
    nodes: Vec<(String, RawNode)>,
}

impl Draft {
    fn new(mut layers: Layers, listing: Option<Listing>, root: PathBuf, force: bool) -> Result<Self, CommandError> {
        let documents: Documents = layers.documents.drain(..).map(|(path, text)| (root.join(path), text)).collect();
        let mut paths: Vec<PathBuf> = documents.iter().map(|(path, _)| path.clone()).collect();
        paths.extend(layers.secrets.keys().map(|name| root.join(path_of(name))));
        // A secret of the subcluster would hide one of `global`.
        paths.extend(layers.secrets.keys().map(|name| root.join(ec_wire::GLOBAL).join(path_of(name))));
        refuse_existing(&paths, force)?;

        let mut draft = Self { layers, listing, root, documents, nodes: Vec::new() };
        draft.note_other_variables(&paths);
        draft.note_credentials();
        draft.add_nodes()?;
        draft.add_rules(force)?;
        Ok(draft)
    }

    /// Names the files of variables that the layers have already, and that are not among those `replaced`.
    fn note_other_variables(&mut self, replaced: &[PathBuf]) {
        let nodes = self.layers.nodes.iter().map(|(name, _)| name);
        let layers = nodes.chain(self.layers.groups.keys()).map(String::as_str).chain(["default", "global"]);
        for path in layers.flat_map(|layer| ["vars.yml", "vars.toml"].map(|file| self.root.join(layer).join(file))) {
            if path.exists() && !replaced.contains(&path) {
                self.layers.notes.push(format!("{} stays, and can give hosts other values", path.display()));
            }
        }
    }

    /// Names the passwords that were in no vault. The servers refuse them.
    fn note_credentials(&mut self) {
        let tree = DirFiles::new(&self.root);
        let mut names = credentials::SecretNames::new([&tree as &dyn Files]);
        for (path, text) in &self.documents {
            let path = path.strip_prefix(&self.root).unwrap_or(path).to_string_lossy();
            let mut found = credentials::find(&path, text.as_bytes());
            found.dedup_by_key(|credential| credential.line);
            self.layers.notes.extend(found.iter().map(|credential| credential.refusal(&path, &mut names).to_string()));
        }
    }

    fn add_nodes(&mut self) -> Result<(), CommandError> {
        let metadata = WorkingCopy::open(&self.root).ok().as_ref().map(CopyMetadata::load).transpose()?;
        let subcluster =
            metadata.map(|copy| copy.subcluster).filter(|name| !name.is_empty() && name != DEFAULT_SUBCLUSTER);
        let path = self.root.join(CLUSTER);
        let invalid = |error| CommandError::caused_by(format!("{} is invalid", path.display()), error);
        let mut text = if path.exists() { read(&path)? } else { String::new() };

        let known = nodes_in(&text).map_err(invalid)?;
        for (name, node) in &self.layers.nodes {
            if let Some((_, entry)) = known.iter().find(|(known, _)| known == name) {
                self.layers.notes.extend(disagreements(name, entry, node));
                let theirs = entry.subcluster.as_deref().unwrap_or(DEFAULT_SUBCLUSTER);
                if theirs != subcluster.as_deref().unwrap_or(DEFAULT_SUBCLUSTER) {
                    self.layers
                        .notes
                        .push(format!("{name} is in the subcluster {theirs}, so groups and hostvars lack it"));
                }
                continue;
            }
            let entry = [(name.clone(), RawNode { subcluster: subcluster.clone(), ..node.clone() })].into();
            text.extend([if text.is_empty() { "" } else { "\n" }, &import::with_nodes("", &entry).map_err(invalid)?.0]);
        }

        self.nodes = nodes_in(&text).map_err(invalid)?;
        let own = subcluster.as_deref().unwrap_or(DEFAULT_SUBCLUSTER);
        self.nodes.retain(|(_, node)| node.subcluster.as_deref().unwrap_or(DEFAULT_SUBCLUSTER) == own);
        let imported: BTreeSet<&String> = self.layers.nodes.iter().map(|(name, _)| name).collect();
        let others: Vec<&str> =
            self.nodes.iter().filter(|(name, _)| !imported.contains(name)).map(|(name, _)| name.as_str()).collect();
        if !others.is_empty() {
            let others = others.join(", ");
            self.layers.notes.push(format!("groups and hostvars also have these nodes of {CLUSTER}: {others}"));
        }
        self.documents.push((path, text));
        Ok(())
    }

    /// Chooses the newest edition of the rules, and gives the groups Ansible's order.
    fn add_rules(&mut self, force: bool) -> Result<(), CommandError> {
        let path = self.root.join(RULES_FILE);
        let present = self.dialect()?;
        if present.rules == Rules::Basic {
            self.layers.notes.push(format!(
                "templates read vars.yml only once {RULES_FILE} has rules = \"ansible\"; write that, and import again \
                 with --force"
            ));
            return Ok(());
        }
        let former = if path.exists() { read(&path)? } else { NEWEST_RULES.to_owned() };
        let has_order = present.edition >= Edition::Second
            && former.parse::<toml::Table>().is_ok_and(|table| table.contains_key("group_order"));
        let mut text = if has_order { present.edition.rules().to_owned() } else { format!("{}\n", former.trim_end()) };
        if present.edition == Edition::First {
            text += "edition = 2\n";
            self.layers.notes.push(format!(
                "{RULES_FILE} gets edition = 2, which can correct your other templates; see `eccfg diff --rendered`"
            ));
        }
        text += &self.group_order();
        if has_order && former != text {
            refuse_existing(std::slice::from_ref(&path), force)?;
        }
        self.documents.push((path, text));
        Ok(())
    }

    fn dialect(&self) -> Result<Dialect, CommandError> {
        Dialect::of(&crate::plain_tree::open(&self.root))
            .map_err(|error| CommandError::caused_by(format!("cannot read {RULES_FILE}"), error))
    }

    /// Lists the nodes of a group only if `cluster.toml` has them in another order.
    fn group_order(&self) -> String {
        let mut text =
            "\n# The nodes that come first in a group. The others follow as in cluster.toml.\n[group_order]\n"
                .to_owned();
        for (group, members) in &self.layers.groups {
            let set: BTreeSet<&String> = members.iter().collect();
            let is_in_order = self.nodes.iter().map(|(name, _)| name).filter(|name| set.contains(name)).eq(members);
            let first = if is_in_order { Vec::new() } else { members.clone() };
            text += &format!("{} = {}\n", KeyPath::keys([group.as_str()]), toml::Value::from(first));
        }
        text
    }

    /// Sends the values to the servers. Their files are committed with the rest, by the user.
    async fn store_secrets(&mut self, services: &[String], cx: &mut Context<'_>) -> Result<(), CommandError> {
        let secrets = &self.layers.secrets;
        if secrets.is_empty() {
            return Ok(());
        }
        if services.is_empty() {
            let message = "the vault values become secrets, and those need a service; nothing was written";
            return Err(CommandError::usage(message, "name each service that may use them with --vault-service"));
        }
        // The values go to the repository of that working copy.
        let root = self.root.canonicalize().ok();
        if cx.working_copy_if_any()?.is_none_or(|wc| wc.root().canonicalize().ok() != root) {
            let message = "secrets can be imported only into the working copy in use; nothing was written";
            return Err(CommandError::usage(message, "run the import there, and without --to"));
        }
        let values: Vec<_> = secrets.values().map(|secret| (secret.name.as_str(), &secret.value)).collect();
        let versions = secret::store_for_variables(&values, cx).await?;
        for (secret, version) in secrets.values().zip(versions) {
            let nodes = secret.nodes.iter().cloned().collect();
            let grant = SecretGrant { services: services.to_vec(), groups: Vec::new(), nodes };
            let reference = Reference { name: secret.name.clone(), is_global: false, version, grant };
            self.documents.push((self.root.join(path_of(&secret.name)), reference.text()));
        }
        Ok(())
    }

    fn write(mut self) -> Result<Outcome, CommandError> {
        let written = store(std::mem::take(&mut self.documents))?;
        let mut differences = None;
        if let Some(listing) = &self.listing {
            let found = listing.differences(&self.layers, &self.root, &self.nodes, &self.dialect()?);
            differences = Some(found.map_err(failed)?);
        }
        Ok(Outcome { written, notes: [self.layers.notes, self.layers.doubts].concat(), differences })
    }
}

fn failed(mistake: impl ToString) -> CommandError {
    CommandError::failed(mistake.to_string())
}

fn refuse_doubts(doubts: &[String]) -> Result<(), CommandError> {
    if doubts.is_empty() {
        return Ok(());
    }
    Err(CommandError::Refused {
        message: "a vault is not imported, so values may be wrong; nothing was written".into(),
        mistakes: doubts.to_vec(),
        hint: Some("--vault-password-file FILE makes secrets of the values, and --skip-vault accepts the risk".into()),
    })
}

/// The entries of a `cluster.toml`, in its order.
fn nodes_in(text: &str) -> Result<Vec<(String, RawNode)>, toml::de::Error> {
    let mut nodes = toml::from_str::<RawCluster>(text)?.node.unwrap_or_default();
    let table: toml::Table = text.parse()?;
    let names = table.get("node").and_then(toml::Value::as_table).into_iter().flat_map(toml::Table::keys);
    Ok(names.filter_map(|name| nodes.remove_entry(name)).collect())
}

/// Returns notes about an entry that stays as it is, although the inventory says something else.
fn disagreements(name: &str, entry: &RawNode, imported: &RawNode) -> Vec<String> {
    let mut notes = Vec::new();
    let groups = imported.groups.as_deref().unwrap_or_default();
    if entry.groups.as_deref().unwrap_or_default() != groups {
        notes.push(format!("{CLUSTER} has {name} already; give it groups = {groups:?}"));
    }
    if let Some(address) = imported.address.as_ref().filter(|_| entry.address != imported.address) {
        notes.push(format!("{CLUSTER} has {name} already, and not with the address {address}"));
    }
    notes
}
