//! `eccfg render`.

use std::path::Path;

use cluster::documents::{Checkout, ConfError, FileKind, Files as _};
use cluster::plan::templates::{EXTENSION, Renderer, rendered_name};

use super::effective::refused;
use crate::context::Context;
use crate::error::CommandError;
use crate::working_copy::CopyMetadata;

/// Show a template as a node gets it
///
/// A file whose name ends in .j2 is a template. FILE is its path, or its name in the layers along the node's
/// search path, with or without .j2; then the most specific one is used. The working copy's files are read,
/// local edits included.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The template, such as default/nginx/nginx.conf.j2 or nginx/nginx.conf
    #[arg(value_name = "FILE")]
    file: String,
    /// The node [default: this machine's]
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy()?;
    let node = match &args.node {
        Some(node) => node.clone(),
        None => cx.node(Some(&wc))?,
    };
    let subcluster = CopyMetadata::load(&wc)?.subcluster;
    let typed = wc.relative(cx.environment.current_dir(), Path::new(&args.file)).ok().flatten();
    let files = Checkout::new(wc.root());
    let mut renderer = Renderer::new(&files, &node, None).map_err(refused)?;
    if !subcluster.is_empty() {
        // That of a node that `cluster.toml` does not name.
        renderer = renderer.for_node(&node, &subcluster);
    }
    let typed = typed.map(|path| path.to_string()).filter(|path| rendered_name(path).is_some());
    let is_file = |path: &str| match files.kind(path) {
        Ok(kind) => Ok(matches!(kind, Some(FileKind::File { .. }))),
        Err(error) => Err(refused(error.into())),
    };
    let path = match typed {
        Some(path) if is_file(&path)? => Some(path),
        _ => {
            let name = args.file.strip_suffix(EXTENSION).unwrap_or(&args.file);
            renderer.locate(&format!("{name}{EXTENSION}")).map_err(refused)?
        }
    };
    let Some(path) = path else {
        let directories = renderer.conf().search_path().directories().join(", ");
        return Err(CommandError::failed(format!("{node} has no template {}", args.file))
            .or_hint(&format!("templates end in {EXTENSION}; it was looked for in {directories}")));
    };
    let text = renderer.render(&path).map_err(refused_template)?;
    if cx.ui.json() {
        let file = rendered_name(&path);
        cx.ui.json_document(&serde_json::json!({ "node": node, "template": path, "file": file, "content": text }))?;
    } else {
        cx.ui.bytes(text.as_bytes())?;
    }
    Ok(0)
}

fn refused_template(error: ConfError) -> CommandError {
    match refused(error) {
        CommandError::Refused { findings, hint, .. } => {
            CommandError::Refused { message: "the template cannot be rendered".into(), findings, hint }
        }
        other => other,
    }
}
