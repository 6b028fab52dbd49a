//! What a service's `reload` says about its units. Previews and the agent have to agree on that.

use std::path::Path;

/// The hidden command of `eccfg` that runs a step of a built-in recipe.
pub const RECIPE_STEP: &str = "recipe-step";
/// The verbs that make a running unit load its configuration.
const VERBS: &[&str] = &["reload", "restart", "try-restart", "reload-or-restart", "try-reload-or-restart"];
/// Options without a value. One that is unknown here may have its value in the next argument.
const FLAGS: &[&str] = &["--user", "--system", "--quiet", "-q", "--no-block", "--no-pager", "--no-ask-password"];

/// `systemctl [OPTION]… VERB UNIT…`, or `eccfg recipe-step RECIPE VERB UNIT…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnitReload {
    /// `systemctl`, perhaps after `sudo`, with the options.
    pub program: Vec<String>,
    /// `eccfg recipe-step RECIPE`, if that reloads and starts the units in the place of `systemctl`.
    pub recipe: Option<Vec<String>>,
    pub verb: String,
    pub units: Vec<String>,
}

impl UnitReload {
    /// Returns `None` for any other command.
    pub fn parse(argv: &[String]) -> Option<Self> {
        if recipe_of(argv).is_some() && argv.len() > 4 {
            let program = vec!["systemctl".to_owned()];
            let recipe = Some(argv[..3].to_vec());
            return Some(Self { program, recipe, verb: argv[3].clone(), units: argv[4..].to_vec() });
        }
        let is = |argument: &String, name: &str| Path::new(argument).file_name().is_some_and(|file| file == name);
        let systemctl = argv.iter().position(|argument| is(argument, "systemctl"))?;
        let before = &argv[..systemctl];
        if let Some((first, options)) = before.split_first()
            && (!is(first, "sudo") || options.iter().any(|option| option != "-n"))
        {
            return None;
        }
        let (options, words): (Vec<&String>, Vec<&String>) =
            argv[systemctl + 1..].iter().partition(|argument| argument.starts_with('-'));
        let is_known = |option: &&String| FLAGS.contains(&option.as_str()) || option.contains('=');
        let (verb, units) = words.split_first()?;
        let is_pattern = |unit: &&String| unit.contains(['*', '?', '[']);
        if !options.iter().all(is_known)
            || !VERBS.contains(&verb.as_str())
            || units.is_empty()
            || units.iter().any(is_pattern)
        {
            return None;
        }
        let program = argv[..=systemctl].iter().chain(options).cloned().collect();
        Some(Self {
            program,
            recipe: None,
            verb: (*verb).clone(),
            units: units.iter().map(|unit| (*unit).clone()).collect(),
        })
    }

    /// Returns a plain reload of these units. `None` without any.
    pub fn of_units(units: &[String]) -> Option<Self> {
        Self::parse(&[["systemctl", "reload"].map(str::to_owned).as_slice(), units].concat())
    }

    /// Returns the same command without `sudo`, to read the state of its units again and again. Every user may read
    /// that, and sudo would log each call.
    pub fn for_watching(&self) -> Self {
        let program = self.program.iter().skip_while(|word| !Path::new(word).ends_with("systemctl"));
        Self { program: program.cloned().collect(), ..self.clone() }
    }

    /// Returns the same command for these units. `None` without any.
    pub fn only(&self, units: Vec<String>) -> Option<Self> {
        (!units.is_empty()).then(|| Self { units, ..self.clone() })
    }

    /// Whether its units are those of a user's service manager.
    pub fn is_for_user(&self) -> bool {
        self.program.iter().any(|word| word == "--user")
    }

    /// Whether it has no recipe, no `sudo` and no option.
    pub fn is_plain(&self) -> bool {
        self.recipe.is_none() && self.program.len() == 1
    }
}

/// Returns the recipe whose step a command is.
pub fn recipe_of(argv: &[String]) -> Option<&str> {
    let [program, command, recipe, ..] = argv else { return None };
    (program == "eccfg" && command == RECIPE_STEP).then_some(recipe)
}

/// Returns the units that the agent starts and stops with a service. `declared` is its key `units`.
pub fn managed_units(declared: Option<&[String]>, reload: &[String]) -> Vec<String> {
    match declared {
        Some(units) => units.to_vec(),
        None if reload.iter().any(|word| word == "--user") => Vec::new(),
        None => UnitReload::parse(reload).map(|command| command.units).unwrap_or_default(),
    }
}
