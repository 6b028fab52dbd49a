//! `eccfg recipes`.

use config_documents::hint;
use config_documents::recipes::{Recipe, RecipeError, Recipes};
use ec_wire::columns::columns;
use serde_json::json;

use crate::context::Context;
use crate::error::CommandError;

/// List the recipes for services, or show one
///
/// With `use = "nginx"`, a service inherits every key of that recipe that it does not set itself. A file in a layer's
/// directory .recipes adds a recipe for services.toml. For agent.toml, a file in /etc/eccluster/recipes adds a recipe, or
/// replaces the one of the same name.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg recipes
  eccfg recipes nginx")]
pub struct Args {
    /// The recipe to show
    #[arg(value_name = "NAME")]
    name: Option<String>,
}

pub fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let config = cx.environment.machine_config();
    let recipes = Recipes::of_machine(config);
    let unreadable = |error: RecipeError| CommandError::caused_by("the recipes cannot be read", error);
    let names = recipes.names().map_err(unreadable)?;
    if let Some(name) = &args.name {
        let Some(recipe) = recipes.find(name).map_err(unreadable)? else {
            let near = hint::nearest(name, names.iter().map(String::as_str));
            let hint = near.map_or("`eccfg recipes` lists them".to_owned(), |near| format!("did you mean {near}?"));
            return Err(CommandError::failed(format!("there is no recipe {name}")).or_hint(&hint));
        };
        if cx.ui.json() {
            let text = String::from_utf8_lossy(&recipe.data);
            cx.ui.json_document(&json!({ "name": recipe.name, "file": recipe.file, "text": text }))?;
        } else {
            cx.ui.bytes(&recipe.data)?;
        }
        return Ok(0);
    }
    let found = names.iter().map(|name| recipes.find(name)).collect::<Result<Vec<_>, _>>().map_err(unreadable)?;
    let found: Vec<Recipe> = found.into_iter().flatten().collect();
    if cx.ui.json() {
        let shown = |recipe: &Recipe| json!({ "name": recipe.name, "file": recipe.file, "title": recipe.title() });
        cx.ui.json_document(&found.iter().map(shown).collect::<Vec<_>>())?;
        return Ok(0);
    }
    let rows = found.iter().map(|recipe| {
        let file = recipe.file.as_ref().map(|file| format!("({})", file.display())).unwrap_or_default();
        vec![recipe.name.clone(), format!("{} {file}", recipe.title())]
    });
    cx.ui.lines(columns(&rows.collect::<Vec<_>>()))?;
    Ok(0)
}
