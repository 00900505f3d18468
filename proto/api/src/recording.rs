//! How an operation declares its entry in the task log.

/// Whether the requests of an operation are recorded as tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recording {
    /// The default, which only a read-only operation may keep.
    Undeclared,
    /// The operation changes nothing by itself, although its method is not GET.
    Never,
    /// The node that does the work records it, since the work can outlast the request.
    ByHandler,
    /// Each request is a task with this action, such as `node.rename`.
    As(&'static str),
}

impl Recording {
    /// Returns the task of a request, if requests are recorded.
    pub const fn spec(self) -> Option<TaskSpec<'static>> {
        match self {
            Self::As(action) => Some(TaskSpec::new(action)),
            Self::Undeclared | Self::Never | Self::ByHandler => None,
        }
    }
}

/// The task of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskSpec<'a> {
    /// What is done, such as `node.rename`.
    pub action: &'static str,
    /// What it is done to. By default, that follows from the operation's resource.
    pub target: Option<&'a str>,
    /// What decides who may see the task. By default, that follows from the resource too.
    pub subject: Option<&'a str>,
    /// Whether a request that is rejected as busy is left out, so that the operation's rate limit
    /// also limits its records.
    pub is_rate_limited: bool,
}

impl TaskSpec<'_> {
    /// Describes a task with the default target and subject.
    pub const fn new(action: &'static str) -> Self {
        Self { action, target: None, subject: None, is_rate_limited: false }
    }
}
