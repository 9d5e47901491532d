//! `bellwether check`: reports all problems of a configuration without starting the proxy.

use std::io::{IsTerminal as _, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, ValueEnum};

use bellwether_config::advice::advise;
use bellwether_config::check::{same_registries, surprises};
use bellwether_config::render::{self, Look};
use bellwether_config::{ConfigReader, Diagnostic, Diagnostics, Document, Severity};
use bellwether_snapshot::compile::{self as compile, Compiled};

/// Default locations of the configuration file.
const SEARCHED: [&str; 2] = ["./bellwether.yaml", "/etc/bellwether/bellwether.yaml"];

/// Checks a configuration.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Configuration file; `-` reads standard input
    #[arg(short, long, env = "BELLWETHER_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// The same as `--config`
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Also check that this configuration of another proxy elects leaders in the same registries; may be repeated
    #[arg(long, value_name = "FILE")]
    with: Vec<PathBuf>,
    /// Treat warnings as errors
    #[arg(long)]
    strict: bool,
    /// Also show all hints, and sample requests for each route
    #[arg(short, long)]
    verbose: bool,
    /// Format of the output
    #[arg(short, long, value_enum, default_value_t = CheckFormat::Text)]
    output: CheckFormat,
}

/// Format of the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum CheckFormat {
    /// Text for people.
    Text,
    /// A single JSON document in a stable format.
    Json,
    /// Annotations of GitHub Actions.
    Github,
    /// SARIF 2.1.0, for code scanning tools.
    Sarif,
}

/// Runs the command.
pub(crate) fn run(args: &CheckArgs) -> ExitCode {
    let look = Look {
        hints: args.verbose || args.output != CheckFormat::Text,
        ..look(args.verbose)
    };
    // The variable gives way to an argument, but a second argument must not go unchecked.
    if args.file.is_some() && args.config != std::env::var_os("BELLWETHER_CONFIG").map(PathBuf::from) {
        complain("error: give only one configuration file, either with `-c` or as an argument\n");
        return ExitCode::from(2);
    }
    let (document, name) = match load(args.file.as_deref().or(args.config.as_deref())) {
        Ok(loaded) => loaded,
        Err(failure) => return failure.advised().report(args.output, look),
    };
    let mut diagnostics = document.diagnostics.clone();
    let compiled = examine(&document, &mut diagnostics);
    advise(&ConfigReader::new(), &mut diagnostics, &|edited, out| {
        drop(examine(edited, out));
    });
    for other in &args.with {
        match load(Some(other)) {
            Ok((other, file)) => {
                diagnostics.secrets.include(&other.diagnostics.secrets);
                same_registries(&document.config, &other.config, &file, &mut diagnostics);
            }
            Err(failure) => return failure.report(args.output, look),
        }
    }
    let refused = diagnostics.has_errors() || (args.strict && diagnostics.count(Severity::Warning) > 0);
    if refused {
        return RefusedConfig {
            code: code(&diagnostics),
            diagnostics: Box::new(diagnostics),
            name,
        }
        .report(args.output, look);
    }
    let said = match args.output {
        CheckFormat::Text => {
            complain(&render::text(&diagnostics, look));
            if let Some(compiled) = compiled.filter(|_| args.verbose) {
                complain(&compile::sample_requests(&document, &compiled.snapshot));
            }
            success(
                &name,
                &document,
                &diagnostics,
                document.config.tests.len(),
                args.verbose,
            )
        }
        other => form(&diagnostics, other),
    };
    match std::io::stdout().lock().write_all(said.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::from(1),
    }
}

/// Performs the checks that follow the reading of a file: all that `run` does before it opens sockets and logs.
pub fn examine(document: &Document, out: &mut Diagnostics) -> Option<Compiled> {
    let compiled = compile::dry_run(document, out)?;
    surprises(document, out);
    bellwether_app::preflight(document, out);
    Some(compiled)
}

/// Result for a valid configuration, as `bellwether.yaml: ok (3 routes, 2 clusters, …)`.
#[must_use]
pub fn success(
    name: &str,
    document: &Document,
    diagnostics: &Diagnostics,
    tests: usize,
    verbose: bool,
) -> String {
    let count = |n: usize, word: &str| format!("{n} {word}{}", if n == 1 { "" } else { "s" });
    let mut parts = vec![
        count(document.config.routes.len(), "route"),
        count(document.effective.clusters.len(), "cluster"),
    ];
    if tests > 0 {
        parts.push(format!("{} passed", count(tests, "test")));
    }
    let warnings = diagnostics.count(Severity::Warning);
    if warnings > 0 {
        parts.push(count(warnings, "warning"));
    }
    let hints = diagnostics.count(Severity::Hint);
    if hints > 0 {
        parts.push(count(hints, "hint"));
    }
    let more = if !verbose && !diagnostics.iter().all(Diagnostic::is_always_shown) {
        "; bellwether check -v shows hints"
    } else {
        ""
    };
    format!("{name}: ok ({}{more})\n", parts.join(", "))
}

/// A configuration that was refused.
#[derive(Debug)]
pub(crate) struct RefusedConfig {
    /// Problems of the configuration.
    pub(crate) diagnostics: Box<Diagnostics>,
    /// Name of the file in messages.
    pub(crate) name: String,
    /// Exit code.
    pub(crate) code: u8,
}

impl RefusedConfig {
    /// Tries the advice for a configuration that could not be read.
    #[must_use]
    pub(crate) fn advised(mut self) -> Self {
        advise(&ConfigReader::new(), &mut self.diagnostics, &|_, _| {});
        self
    }

    /// Prints the problems and returns the exit code.
    pub(crate) fn report(&self, format: CheckFormat, look: Look) -> ExitCode {
        if format == CheckFormat::Text {
            let mut said = render::text(&self.diagnostics, look);
            if !self.name.is_empty() {
                said.push_str(&format!(
                    "\n{}: {}\n",
                    self.name,
                    render::counts(&self.diagnostics)
                ));
            }
            complain(&said);
        } else if std::io::stdout()
            .lock()
            .write_all(form(&self.diagnostics, format).as_bytes())
            .is_err()
        {
            return ExitCode::from(1);
        }
        ExitCode::from(self.code)
    }
}

fn form(diagnostics: &Diagnostics, format: CheckFormat) -> String {
    match format {
        CheckFormat::Text => render::text(diagnostics, Look::default()),
        CheckFormat::Json => format!("{:#}\n", render::json(diagnostics)),
        CheckFormat::Github => render::github(diagnostics),
        CheckFormat::Sarif => format!("{:#}\n", render::sarif(diagnostics)),
    }
}

/// Exit code: 3 for mistakes in the text, 4 if only the machine causes the errors.
fn code(diagnostics: &Diagnostics) -> u8 {
    if diagnostics.only_the_machine_refuses() {
        4
    } else {
        3
    }
}

/// Path of the file that [`load`] reads: the given one, or the first default location that exists.
#[must_use]
pub(crate) fn find(named: Option<&Path>) -> Option<PathBuf> {
    if let Some(named) = named {
        return Some(named.to_path_buf());
    }
    let found = SEARCHED.iter().map(Path::new).find(|path| path.exists())?;
    Some(found.strip_prefix("./").unwrap_or(found).to_path_buf())
}

/// Finds and reads the configuration: the given file, or the first default location that exists. Returns it with its name.
///
/// # Errors
/// The configuration has errors, or there is no file.
pub(crate) fn load(named: Option<&Path>) -> Result<(Document, String), RefusedConfig> {
    let refused = |name: &str| {
        let name = name.to_owned();
        move |diagnostics: Diagnostics| RefusedConfig {
            code: code(&diagnostics),
            diagnostics: Box::new(diagnostics),
            name,
        }
    };
    if named == Some(Path::new("-")) {
        let mut bytes = Vec::new();
        let limit = u64::try_from(bellwether_config::yaml::MAX_BYTES + 1).unwrap_or(u64::MAX);
        let read = std::io::stdin().lock().take(limit).read_to_end(&mut bytes);
        if let Err(error) = read {
            let diagnostic =
                Diagnostic::error("E0606", "standard input cannot be read").note(error.to_string());
            return Err(missing(diagnostic));
        }
        let name = "standard input";
        return ConfigReader::new()
            .read_bytes(name, &bytes)
            .map(|document| (document, name.to_owned()))
            .map_err(refused(name));
    }
    let Some(path) = find(named) else {
        return Err(missing(no_file()));
    };
    let name = path.display().to_string();
    ConfigReader::new()
        .read(&path)
        .map(|document| (document, name.clone()))
        .map_err(|diagnostics| {
            if diagnostics.iter().all(|diagnostic| diagnostic.code == "E0606") {
                unreadable(diagnostics)
            } else {
                refused(&name)(diagnostics)
            }
        })
}

/// Error for the case that no file was given and none was found.
#[must_use]
pub fn no_file() -> Diagnostic {
    Diagnostic::error("E0606", "no configuration file")
        .note(format!("these paths were tried: {}", SEARCHED.join(", ")))
        .help("name one with `-c FILE`, or begin with config/quickstart.yaml; `bellwether demo` needs none")
}

fn missing(diagnostic: Diagnostic) -> RefusedConfig {
    let mut diagnostics = Diagnostics::default();
    diagnostics.push(diagnostic);
    unreadable(diagnostics)
}

fn unreadable(diagnostics: Diagnostics) -> RefusedConfig {
    RefusedConfig {
        diagnostics: Box::new(diagnostics),
        name: String::new(),
        code: 4,
    }
}

/// Format for messages on the standard error of this process.
#[must_use]
pub(crate) fn look(hints: bool) -> Look {
    let color =
        std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let width = std::env::var("COLUMNS")
        .ok()
        .and_then(|columns| columns.parse().ok())
        .unwrap_or(100);
    Look { color, width, hints }
}

/// Writes to standard error. A failure is ignored, because it cannot be reported.
pub(crate) fn complain(text: &str) {
    bellwether_telemetry::diagnostics::write(text);
}
