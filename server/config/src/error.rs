//! Why the server cannot start with a configuration.

use std::path::PathBuf;

/// Where a line was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// A line of a file, counted from 1; the path is `-` for standard input.
    File(PathBuf, usize),
    /// An option of the command line.
    CommandLine,
}

impl Origin {
    /// The place as a part of a sentence.
    #[must_use]
    pub fn shown(&self) -> String {
        match self {
            Self::File(path, line) if path.as_os_str() == "-" => {
                format!("line {line} of standard input")
            }
            Self::File(path, line) => format!("line {line} of {}", path.display()),
            Self::CommandLine => "the command line".to_owned(),
        }
    }
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File(path, line) => {
                write!(f, "Reading the configuration file, at line {line} of {}", path.display())
            }
            Self::CommandLine => f.write_str("Reading the options of the command line"),
        }
    }
}

/// Why the server cannot start. `Display` gives the text for standard error; the exit code is 1.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// An invalid line.
    #[error(
        "\n*** FATAL CONFIG FILE ERROR (Holdfast {version}) ***\n{place}\n>>> '{text}'\n{reason}",
        version = env!("CARGO_PKG_VERSION")
    )]
    Line {
        /// Its file and line number.
        place: Origin,
        /// The line, with secrets hidden.
        text: String,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// Options that cannot be used, and why.
    #[error("{0}")]
    Usage(String),
    /// A file that cannot be read.
    #[error("Fatal error, can't open config file '{path}': {reason}")]
    Open {
        /// Its path.
        path: PathBuf,
        /// The operating system's error text.
        reason: String,
    },
}
