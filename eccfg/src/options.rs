//! The options that all commands share. They are the first source of the [settings](crate::settings).

use std::path::PathBuf;

/// Options that every command takes, before or after its name.
#[derive(clap::Args, Debug, Clone, Default)]
#[command(next_help_heading = "Common options")]
pub struct CommonOptions {
    /// A server of the cluster: HOST, HOST:PORT or a URL; repeat it for more, tried in order [env: ECCFG_SERVER, comma-separated]
    #[arg(long, value_name = "URL", global = true)]
    pub server: Vec<String>,
    /// Reach the servers through this HTTP proxy: http://[USER@]HOST:PORT, or `none` [env: ECCFG_PROXY]
    #[arg(long, value_name = "URL", global = true)]
    pub proxy: Option<String>,
    /// A file whose first line is the password of the proxy
    #[arg(long, value_name = "FILE", global = true)]
    pub proxy_password_file: Option<PathBuf>,
    /// The certificate of the cluster's CA [env: ECCFG_CA]
    #[arg(long, value_name = "FILE", global = true)]
    pub ca: Option<PathBuf>,
    /// The user name [env: ECCFG_USERNAME]
    #[arg(long, value_name = "NAME", global = true)]
    pub username: Option<String>,
    /// The password; other users of this machine can see it here, prefer --password-file [env:
    /// ECCFG_PASSWORD]
    #[arg(long, value_name = "PASSWORD", global = true)]
    pub password: Option<String>,
    /// A file whose first line is the password
    #[arg(long, value_name = "FILE", global = true, conflicts_with = "password")]
    pub password_file: Option<PathBuf>,
    /// A token; other users of this machine can see it here, prefer --token-file [env: ECCFG_TOKEN]
    #[arg(long, value_name = "TOKEN", global = true)]
    pub token: Option<String>,
    /// A file whose first line is the token
    #[arg(long, value_name = "FILE", global = true, conflicts_with = "token")]
    pub token_file: Option<PathBuf>,
    /// The working copy, or a directory in it, which limits `commit`, `status` and `diff` [env: ECCFG_WC]
    /// [default: the one around the current directory, else /etc/eccluster/conf]
    #[arg(long, alias = "working-copy", value_name = "DIR", global = true)]
    pub wc: Option<PathBuf>,
    /// Leave out notes and progress
    #[arg(long, short, global = true)]
    pub quiet: bool,
    /// Log what the command does
    #[arg(long, global = true)]
    pub debug: bool,
    /// Print results as JSON
    #[arg(long, global = true)]
    pub json: bool,
}
