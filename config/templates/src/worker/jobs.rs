//! Lends a worker, with its limits, to work that is no template.

use config_documents::{ConfError, Files, FilesError, Mistake};

use super::pool::{Session, WorkerError};
use super::protocol::{Node, Task, Work};

/// Performs a job in a worker. Request and answer are texts in a form of the caller's choice.
pub type JobHandler = fn(&dyn Files, &str) -> Result<String, FilesError>;

/// Why a job has no answer.
#[derive(Debug)]
pub enum JobError {
    /// The job has exceeded a limit. The mistake names the limit and its setting.
    Exceeded(Mistake),
    /// A file could not be read, or there was no worker.
    Failed(FilesError),
}

/// Has a worker perform a job about the file at `path`. Returns `None` in a process without workers.
pub fn run_job(files: &dyn Files, path: &str, request: String) -> Option<Result<String, JobError>> {
    let node = Node { name: String::new(), subcluster: String::new() };
    let task = Task { node, work: Work::Job(path.to_owned(), request) };
    Some(match Session::new()?.run(files, &task) {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(ConfError::Files(error))) => Err(JobError::Failed(error)),
        Ok(Err(error)) => Err(JobError::Failed(FilesError::new(path, error))),
        Err(error) => Err(job_error(path, error)),
    })
}

fn job_error(path: &str, error: WorkerError) -> JobError {
    let (message, hint) = match error {
        WorkerError::Time(limit) => {
            (format!("validating it takes longer than {limit}"), "template_time in ecconfigd.toml sets that limit")
        }
        WorkerError::Memory(limit) => (
            format!("validating it needs more than {limit} of memory"),
            "template_memory in ecconfigd.toml sets that limit",
        ),
        WorkerError::Stack => ("it is nested too deeply to be validated".to_owned(), "split the file"),
        WorkerError::Crash | WorkerError::Unavailable(_) => return JobError::Failed(FilesError::new(path, error)),
    };
    JobError::Exceeded(Mistake::whole(path, message).with_hint(hint))
}
