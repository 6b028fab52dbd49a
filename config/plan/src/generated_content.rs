//! The content of a file that a declaration generates.

use config_documents::Mistake;
use config_documents::secrets::Reference;
use config_templates::PlannedContent;

/// What a generated file has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Content {
    Text(String),
    /// The value of a secret, and nothing else. `at` has the place that names it.
    Secret {
        secret: Reference,
        at: Box<Mistake>,
    },
}

impl Content {
    pub(crate) fn planned(&self) -> PlannedContent {
        match self {
            Self::Text(text) => PlannedContent { data: text.clone().into(), secrets: Vec::new() },
            Self::Secret { secret, .. } => {
                let placeholder = format!("<secret {}@{}>", secret.name, secret.version);
                PlannedContent { data: placeholder.into(), secrets: vec![secret.clone()] }
            }
        }
    }

    /// Moves the refusal of its secret to the line that names the secret.
    pub(crate) fn locate(&self, refusal: Mistake) -> Mistake {
        let Self::Secret { secret, at } = self else { return refusal };
        let mut mistake = Mistake::clone(at);
        mistake.message = refusal.message;
        let command = format!("eccfg secret grant {} --service SERVICE --group GROUP", secret.name);
        mistake.with_hint(format!("run `{command}`, with all services that use it, and all their groups or nodes"))
    }
}
