//! Reading of a configuration into a [`Document`]: files, includes, and access to the environment and file system.

use std::collections::{BTreeMap, HashMap};
use std::hash::{Hash as _, Hasher};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use bellwether_core::text;

use super::diagnostic::{Diagnostic, Diagnostics, FileId, Severity, SourceFiles, Span};
pub use super::inputs::FileRole;
use super::inputs::RecordedInputs;
use super::partial::{self, FileSummary, Layout, Section};
use super::process::Admin;
use super::secrets::other_files;
use super::shown_defaults::MarkedLines;
use super::table::{Cx, Lower};
use super::yaml::{self, Allowance, Key, Node, NodeKind};
use super::{Config, Document, advice, check, effective, foreign_files, glob, invisible};
use crate::{Advice, Cause};

/// Maximum number of files of one configuration.
const MAX_FILES: usize = 1_000;
/// The same for a sidecar of a mesh, which gets some for each Service that it calls.
const MAX_FILES_IN_MESH: usize = 20_000;

pub(crate) const NO_FILES: &str = "this configuration cannot name files";

/// Reads a configuration from bytes. Relative paths start at the working directory.
///
/// # Errors
/// All problems of the configuration.
pub fn read_bytes(name: &str, bytes: &[u8]) -> Result<Document, Diagnostics> {
    ConfigReader::new().read_bytes(name, bytes)
}

/// Access to the file system and the environment.
///
/// Tests can use their own root for absolute paths, and their own environment.
#[derive(Clone, Debug, Default)]
pub struct ConfigReader {
    root: Option<PathBuf>,
    variables: Option<HashMap<String, String>>,
    /// True if the configuration may name no file.
    pub(crate) has_no_files: bool,
    /// Texts that are read in place of these included files, while advice is tried.
    edited: HashMap<PathBuf, String>,
    /// Inputs of the configuration that is being read. Each reading has its own.
    pub(crate) inputs: Arc<RecordedInputs>,
}

/// The inputs of a valid configuration, which are much smaller than its [`Document`].
pub struct ConfigRecording {
    pub(crate) reader: ConfigReader,
    name: String,
    path: Option<PathBuf>,
    bytes: Box<[u8]>,
    /// None if a reload reads the configuration completely.
    pub(crate) layout: Option<Layout>,
}

/// Shows no contents, because files can hold secrets.
impl std::fmt::Debug for ConfigRecording {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConfigRecording").finish_non_exhaustive()
    }
}

impl ConfigRecording {
    /// Adds the contents of the included files, and of those in `${file:…}`, to a hash.
    pub fn hash_contents(&self, state: &mut impl Hasher) {
        self.reader.inputs.contents.hash(state);
    }

    /// Notes the content of a file that the configuration names, for [`Self::is_outdated`].
    pub fn note(&self, path: &Path, content: &[u8]) {
        self.reader.inputs.noted.get(path, |_| fingerprint(content));
    }

    /// The patterns of `include`, whose files can come and go.
    #[must_use]
    pub fn patterns(&self) -> Vec<PathBuf> {
        let mut paths = self.reader.inputs.matches.paths();
        paths.retain(|path| glob::is_pattern(path));
        paths
    }

    /// The files that the proxy reads or writes for this configuration, apart from the pages that it sends to clients.
    #[must_use]
    pub fn own_files(&self) -> Vec<(PathBuf, FileRole)> {
        let inputs = &self.reader.inputs;
        let included = inputs
            .matches
            .paths()
            .into_iter()
            .map(|path| (path, FileRole::Pattern));
        let read = self.path.iter().cloned().chain(self.access_files());
        (inputs.own.all().into_iter())
            .chain(included)
            .chain(read.map(|path| (path, FileRole::Input)))
            .collect()
    }

    /// True if one of the files has another content by now, or a pattern other files. **Blocks**.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        // Reading a pipe again could block for ever.
        let differs = |path: &Path, known: (usize, u64)| {
            path.is_file() && file_bytes(path, known.0 + 1).is_ok_and(|bytes| fingerprint(&bytes) != known)
        };
        let RecordedInputs {
            contents,
            noted,
            matches,
            ..
        } = &*self.reader.inputs;
        (self.path.as_ref()).is_some_and(|path| differs(path, fingerprint(&self.bytes)))
            || contents.any(|path, known| {
                known
                    .as_ref()
                    .is_ok_and(|known| differs(path, fingerprint(known)))
            })
            || noted.any(|path, known| differs(path, *known))
            || matches
                .any(|pattern, known| glob::files(pattern).is_some_and(|now| Some(&now) != known.as_ref()))
    }

    /// Reads the same document again, even if its files have changed or are gone.
    #[must_use]
    pub fn replay(&self) -> Option<Document> {
        self.reader
            .document(&self.name, self.path.as_deref(), &self.bytes)
            .ok()
    }

    /// Begins a new reading of the same main file.
    pub(crate) fn next(&self) -> Option<Self> {
        let bytes = file_bytes(self.path.as_ref()?, yaml::MAX_BYTES + 1).ok()?;
        Some(Self {
            reader: self.reader.afresh(),
            name: self.name.clone(),
            path: self.path.clone(),
            bytes: bytes.into(),
            layout: None,
        })
    }

    /// The tree of all files, without the routes and clusters of those that are as in `known`.
    pub(crate) fn parse(
        &self,
        known: &[FileSummary],
        out: &mut Diagnostics,
    ) -> Option<(Node, Vec<FileSummary>)> {
        let mut files = IncludeReader::new(&self.reader, known, out);
        let root = files.load(self.name.clone(), self.path.as_deref(), &self.bytes)?;
        Some((root, files.summaries))
    }

    /// Lowers and checks a tree.
    pub(crate) fn lower(mut self, root: Node, mut out: Diagnostics) -> Result<Document, Diagnostics> {
        let written: Vec<Rc<str>> = match &root.kind {
            NodeKind::Map(entries) => entries.iter().map(|(key, _)| key.name.clone()).collect(),
            _ => Vec::new(),
        };
        let mut cx = Cx::new(&mut out, &self.reader);
        if let Some(mut config) = Config::lower(&root, &mut cx) {
            drop(root);
            out.secrets.publish_names(&config);
            effective::apply_profile(&mut config);
            let effective = effective::resolve(&config, &mut out);
            check::all(&config, &effective, &written, &mut out);
            if !out.has_errors() {
                self.layout = self.layout.and_then(|layout| layout.linked(&config, &effective));
                return Ok(Document {
                    config,
                    effective,
                    diagnostics: out,
                    recording: Arc::new(self),
                });
            }
        }
        debug_assert!(out.has_errors(), "what cannot be lowered has been reported");
        Err(with_true_causes(out))
    }
}

impl ConfigReader {
    /// Uses the real file system and the real environment.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a root directory for absolute paths in the configuration.
    #[must_use]
    pub fn with_root(mut self, root: impl Into<PathBuf>) -> Self {
        self.root = Some(root.into());
        self
    }

    /// Sets the variables for `${…}`, instead of the environment.
    #[must_use]
    pub fn with_variables<K: Into<String>, V: Into<String>>(
        mut self,
        variables: impl IntoIterator<Item = (K, V)>,
    ) -> Self {
        self.variables = Some(
            variables
                .into_iter()
                .map(|(key, value)| (key.into(), value.into()))
                .collect(),
        );
        self
    }

    /// Makes each name of a file an error, without a look at the file system: for a text from somebody else.
    #[must_use]
    pub const fn without_files(mut self) -> Self {
        self.has_no_files = true;
        self
    }

    /// Reads a configuration file and all included files.
    ///
    /// # Errors
    /// Everything that is wrong, at once.
    pub fn read(&self, path: &Path) -> Result<Document, Diagnostics> {
        self.read_as(&path.display().to_string(), path)
    }

    /// Reads a file under another name than its path.
    ///
    /// # Errors
    /// Everything that is wrong, at once.
    pub fn read_as(&self, name: &str, path: &Path) -> Result<Document, Diagnostics> {
        match file_bytes(path, yaml::MAX_BYTES + 1) {
            Ok(bytes) => self.afresh().document(name, Some(path), &bytes),
            Err(why) => {
                let mut out = Diagnostics::new(SourceFiles::default());
                out.push(
                    Diagnostic::error("E0606", format!("the configuration file `{name}` cannot be read"))
                        .note(why)
                        .help("name another with `-c FILE`"),
                );
                Err(out)
            }
        }
    }

    /// Reads a configuration from bytes.
    ///
    /// # Errors
    /// Everything that is wrong, at once.
    pub fn read_bytes(&self, name: &str, bytes: &[u8]) -> Result<Document, Diagnostics> {
        self.afresh().document(name, None, bytes)
    }

    /// Reads a configuration again, with other texts for its files. None if there is no file.
    pub(crate) fn read_edited(&self, files: &SourceFiles) -> Option<Result<Document, Diagnostics>> {
        let main = files.get(FileId::MAIN)?;
        let included = files
            .iter()
            .skip(1)
            .filter_map(|file| Some((file.path.clone()?, file.text.clone())));
        let reader = Self {
            edited: included.collect(),
            ..self.afresh()
        };
        Some(reader.document(&main.name, main.path.as_deref(), main.text.as_bytes()))
    }

    /// The same reader without recorded inputs.
    fn afresh(&self) -> Self {
        Self {
            inputs: Arc::default(),
            ..self.clone()
        }
    }

    fn document(&self, name: &str, path: Option<&Path>, bytes: &[u8]) -> Result<Document, Diagnostics> {
        let mut out = Diagnostics::default();
        let mut recording = ConfigRecording {
            reader: self.clone(),
            name: name.to_owned(),
            path: path.map(Path::to_owned),
            bytes: bytes.into(),
            layout: None,
        };
        let Some((root, files)) = recording.parse(&[], &mut out) else {
            return Err(with_true_causes(out));
        };
        if let Some(marked) = MarkedLines::of(&out.sources) {
            let mut found = Vec::new();
            let root = marked.leave_out(&root, None, &mut found);
            for diagnostic in found {
                out.push(diagnostic);
            }
            return recording.lower(root, out);
        }
        recording.layout = path.and_then(|_| Layout::of(&root, files));
        recording.lower(root, out)
    }

    /// Reads only the `admin` block, even if there are mistakes elsewhere in the file, so that commands can find the
    /// running proxy. Returns the default if the file certainly has no such block, and `None` if the mistakes leave that
    /// open.
    #[must_use]
    pub fn read_admin(&self, path: &Path) -> Option<Option<Admin>> {
        let reader = &self.afresh();
        let bytes = file_bytes(path, yaml::MAX_BYTES + 1).ok()?;
        let tree = |bytes: &[u8]| {
            let mut out = Diagnostics::default();
            let name = path.display().to_string();
            let root = IncludeReader::new(reader, &[], &mut out).load(name, Some(path), bytes)?;
            Some((root, out))
        };
        // A line that is not YAML makes the whole tree unreadable, but rarely affects the `admin` block.
        let found = tree(&bytes).or_else(|| tree(admin_alone(&text::decode(&bytes).ok()?)?.as_bytes()));
        let (root, mut out) = found?;
        let NodeKind::Map(entries) = &root.kind else {
            return None;
        };
        let is_written = entries.iter().any(|(key, _)| &*key.name == "admin");
        if !is_written && out.has_errors() {
            // The block may be in a file that could not be included.
            return None;
        }
        // Without the block, an unknown key may be a misspelled `admin`.
        let table = Config::table();
        let is_known = |key: &Key| table.rows.iter().any(|row| row.key == &*key.name);
        let matters = |key: &Key| &*key.name == "admin" || !is_written && !is_known(key);
        let entries: Vec<_> = entries.iter().filter(|(key, _)| matters(key)).cloned().collect();
        let root = Node {
            span: root.span,
            kind: NodeKind::Map(entries.into()),
        };
        let before = out.count(Severity::Error);
        let config = Config::lower(&root, &mut Cx::new(&mut out, reader))?;
        (out.count(Severity::Error) == before).then_some(config.admin.value)
    }

    /// Value of an environment variable.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        match &self.variables {
            Some(variables) => variables.get(name).cloned(),
            None => std::env::var(name).ok(),
        }
    }

    /// Actual path of an absolute path, below the root for tests.
    pub(crate) fn rooted(&self, path: &Path) -> PathBuf {
        match (&self.root, path.strip_prefix("/")) {
            (Some(root), Ok(rest)) if !path.starts_with(root) => root.join(rest),
            _ => path.to_path_buf(),
        }
    }

    /// True if there is such a file. The error says why that cannot be known.
    pub(crate) fn exists(&self, path: &Path) -> Result<bool, Advice> {
        use std::io::ErrorKind::{NotADirectory, NotFound};
        self.inputs.exists.get(path, |path| match path.metadata() {
            Ok(found) => Ok(found.is_file()),
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(false),
            Err(error) => Err(in_words(&error, path)),
        })
    }

    /// File in the same directory with a similar name.
    pub(crate) fn similar(&self, path: &Path) -> Option<String> {
        let wanted = path.file_name()?.to_string_lossy().into_owned();
        let mut names: Vec<String> = std::fs::read_dir(path.parent()?)
            .ok()?
            .take(1_000)
            .filter_map(|entry| Some(entry.ok()?.file_name().to_string_lossy().into_owned()))
            .collect();
        names.sort();
        super::suggest::nearest(&wanted, names.iter().map(String::as_str)).map(str::to_owned)
    }

    /// Content of a file, up to `limit` bytes; the error is a text for people.
    pub(crate) fn bytes(&self, path: &Path, limit: usize) -> Result<Vec<u8>, Advice> {
        if self.has_no_files {
            return Err(NO_FILES.into());
        }
        if let Some(text) = self.edited.get(path) {
            return Ok(text.clone().into_bytes());
        }
        self.inputs.contents.get(path, |path| file_bytes(path, limit))
    }

    fn canonical(&self, path: &Path) -> PathBuf {
        self.inputs.canonical.get(path, canonical)
    }
}

/// Replaces errors that would mislead, or would quote a file that is no configuration.
fn with_true_causes(found: Diagnostics) -> Diagnostics {
    other_files::blame(foreign_files::blame(invisible::blame(found)))
}

fn fingerprint(content: &[u8]) -> (usize, u64) {
    let mut hasher = std::hash::DefaultHasher::new();
    hasher.write(content);
    (content.len(), hasher.finish())
}

fn file_bytes(path: &Path, limit: usize) -> Result<Vec<u8>, Advice> {
    let file = std::fs::File::open(path).map_err(|error| in_words(&error, path))?;
    if file.metadata().is_ok_and(|meta| meta.is_dir()) {
        return Err(format!("{} is a directory", path.display()).into());
    }
    let mut bytes = Vec::new();
    let limit = u64::try_from(limit).unwrap_or(u64::MAX);
    file.take(limit)
        .read_to_end(&mut bytes)
        .map_err(|error| in_words(&error, path))?;
    Ok(bytes)
}

/// The `admin` block of a text that is not YAML as a whole, or a text without the block if nothing indicates one.
fn admin_alone(text: &str) -> Option<String> {
    let mut lines = text.lines().skip_while(|line| !line.starts_with("admin:"));
    let Some(first) = lines.next() else {
        let may_have_one = text.contains("admin") || text.contains("include");
        return (!may_have_one).then(|| "version: 1\n".to_owned());
    };
    let inner = lines.take_while(|line| line.is_empty() || line.starts_with([' ', '\t', '#', '\r']));
    let block: Vec<&str> = std::iter::once(first).chain(inner).collect();
    Some(block.join("\n"))
}

fn in_words(error: &std::io::Error, path: &Path) -> Advice {
    match error.kind() {
        std::io::ErrorKind::NotFound => {
            Advice::from(format!("no such file: {}", path.display())).because(Cause::NoFile)
        }
        std::io::ErrorKind::PermissionDenied => format!("no permission to read {}", path.display()).into(),
        _ => format!("{}: {error}", path.display()).into(),
    }
}

/// Reader of a file and its includes, which combines their trees.
struct IncludeReader<'a> {
    reader: &'a ConfigReader,
    out: &'a mut Diagnostics,
    max_files: usize,
    /// Files that are being read, outermost first, to detect include cycles.
    open: Vec<PathBuf>,
    allowance: Allowance,
    /// Files of the running configuration that need not be parsed again, by their hash.
    known: HashMap<u64, FileSummary>,
    /// Summary of each file so far.
    summaries: Vec<FileSummary>,
}

impl<'a> IncludeReader<'a> {
    fn new(reader: &'a ConfigReader, known: &[FileSummary], out: &'a mut Diagnostics) -> Self {
        let known = (0..)
            .map(FileId)
            .zip(known)
            .filter(|(_, file)| file.has_only_items);
        let known = known.map(|(id, file)| {
            let skipped = Some(id);
            (file.hash, FileSummary { skipped, ..*file })
        });
        Self {
            reader,
            out,
            open: Vec::new(),
            allowance: Allowance::CONFIGURATION,
            known: known.collect(),
            max_files: MAX_FILES,
            summaries: Vec::new(),
        }
    }

    fn parse(&mut self, file: FileId, hash: u64) -> Option<Node> {
        let problems = self.out.iter().count();
        let (node, usage) =
            (self.allowance).measure(|allowance| yaml::parse_within(file, self.out, allowance));
        if let Some(node) = &node {
            foreign_files::folded_lines(node, self.out);
        }
        let has_only_items = match node.as_ref().map(|node| &node.kind) {
            Some(NodeKind::Map(entries)) => {
                (entries.iter()).all(|(key, _)| Section::of(key).is_some() || is_of_file(key))
            }
            _ => false,
        };
        self.summaries.push(FileSummary {
            hash,
            usage,
            has_only_items: has_only_items && self.out.iter().count() == problems,
            skipped: None,
        });
        node
    }

    /// Adds a file to the sources without parsing it, if it is known.
    fn skip(&mut self, name: &str, path: &Path) -> Option<()> {
        let bytes = (!self.known.is_empty())
            .then(|| self.reader.bytes(path, yaml::MAX_BYTES + 1))?
            .ok()?;
        let known = self.known.remove(&partial::hash((Some(path), &*bytes)))?;
        (self.summaries.len() < MAX_FILES && self.allowance.take(known.usage)).then_some(())?;
        self.summaries.push(known);
        self.text(name.to_owned(), Some(path.to_owned()), &bytes)
            .map(drop)
    }

    fn load(&mut self, name: String, path: Option<&Path>, bytes: &[u8]) -> Option<Node> {
        let file = self.text(name, path.map(Path::to_path_buf), bytes)?;
        let node = match self.parse(file, partial::hash((path, bytes))) {
            Some(Node {
                kind: NodeKind::Empty,
                ..
            })
            | None => {
                if !self.out.has_errors() {
                    self.out.push(
                        Diagnostic::error("E0107", "the configuration is empty")
                            .at(Span::new(file, 0, 0), "")
                            .help("config/quickstart.yaml is a first one; `bellwether schema` has every key"),
                    );
                }
                return None;
            }
            Some(node) => node,
        };
        if let NodeKind::Map(entries) = &node.kind {
            if !self.version(entries) {
                return None;
            }
            if let Some((key, include)) = entries.iter().find(|(key, _)| &*key.name == "include") {
                self.open.extend(path.map(|path| self.reader.canonical(path)));
                let combined = self.include(key, include, entries.to_vec());
                self.open.pop();
                return Some(Node {
                    span: node.span,
                    kind: NodeKind::Map(combined.into()),
                });
            }
        }
        Some(node)
    }

    /// Adds the content of a file to the sources, if it is text.
    fn text(&mut self, name: String, path: Option<PathBuf>, bytes: &[u8]) -> Option<FileId> {
        if bytes.len() > yaml::MAX_BYTES {
            let file = self.out.sources.add(name, path, String::new());
            let limit = yaml::MAX_BYTES / 1024 / 1024;
            self.out.push(
                Diagnostic::error("E0109", format!("the file is larger than {limit} MiB"))
                    .at(Span::new(file, 0, 0), ""),
            );
            return None;
        }
        match text::decode(bytes) {
            Ok(text) => Some(self.out.sources.add(name, path, text.into_owned())),
            Err(error) => {
                let good = error.valid_up_to();
                let text = String::from_utf8_lossy(bytes).into_owned();
                let file = self.out.sources.add(name, path, text);
                let byte = bytes.get(good).copied().unwrap_or(0);
                self.out.push(
                    Diagnostic::error("E0109", "the file is not UTF-8 text")
                        .at(
                            Span::new(file, good, good + 3),
                            format!("byte {good} is 0x{byte:02x}"),
                        )
                        .help("save it as UTF-8"),
                );
                None
            }
        }
    }

    /// Refuses a newer format of the file, before its keys are reported as unknown.
    fn version(&mut self, entries: &[(Key, Node)]) -> bool {
        let Some((_, node)) = entries.iter().find(|(key, _)| &*key.name == "version") else {
            return true;
        };
        match node.word().and_then(|word| word.parse::<u32>().ok()) {
            Some(1) | None => true,
            Some(number) => {
                self.out.push(
                    Diagnostic::error(
                        "E0208",
                        format!("this build reads version 1, the file is version {number}"),
                    )
                    .at(
                        node.span,
                        if number == 0 {
                            advice!("write " Set("version: 1"))
                        } else {
                            "a newer bellwether reads this".into()
                        },
                    )
                    .help("install a newer release, or see docs/configuration.md for what version 1 knows"),
                );
                false
            }
        }
    }

    /// Adds the entries of the included files to those of the including one.
    fn include(&mut self, key: &Key, include: &Node, entries: Vec<(Key, Node)>) -> Vec<(Key, Node)> {
        if self.reader.has_no_files {
            self.out
                .push(Diagnostic::error("E0405", NO_FILES).at(key.span, "put their content here"));
            return entries;
        }
        if entries.iter().any(|(key, _)| &*key.name == "mesh") {
            self.max_files = MAX_FILES_IN_MESH;
        }
        let mut included = Vec::new();
        let patterns: Vec<Node> = match &include.kind {
            NodeKind::List(list) => list.to_vec(),
            _ => vec![include.clone()],
        };
        for pattern in patterns {
            let NodeKind::Scalar(scalar) = &pattern.kind else {
                self.out.push(
                    Diagnostic::error("E0203", "`include` wants a file name or a list of them")
                        .at(key.span, ""),
                );
                continue;
            };
            let written = &*scalar.text;
            let base = self.out.sources.directory(pattern.span).join(written);
            let base = if Path::new(written).is_absolute() {
                self.reader.rooted(&base)
            } else {
                base
            };
            let found = self.reader.inputs.matches.get(&base, glob::files);
            if found.is_none() {
                let what = if glob::is_pattern(&base) {
                    "is in a folder that is missing or cannot be read"
                } else {
                    "is not there"
                };
                self.out.push(
                    Diagnostic::error("E0405", format!("`{written}` {what}"))
                        .at(pattern.span, format!("looked for {}", base.display()))
                        .note("relative paths start at the directory of the file that includes"),
                );
            }
            included.extend(found.iter().flatten().filter_map(|path| self.one(&pattern, path)));
        }
        join(entries, &included)
    }

    /// Name of an included file in messages: in the style of the including file's name, with the path from there.
    fn name_of(&self, at: Span, path: &Path) -> String {
        let from = self.out.sources.directory(at);
        let name = self
            .out
            .sources
            .of(at)
            .and_then(|source| Path::new(&source.name).parent().map(Path::to_path_buf));
        let name = match (name, path.strip_prefix(&from)) {
            (Some(folder), Ok(rest)) => folder.join(rest),
            _ => path.to_path_buf(),
        };
        name.display().to_string()
    }

    fn one(&mut self, pattern: &Node, path: &Path) -> Option<Rc<[(Key, Node)]>> {
        // Reported at the file that passed the limit.
        if self.allowance.passed().is_some() {
            return None;
        }
        let shown = self.name_of(pattern.span, path);
        if self.open.len() <= yaml::MAX_DEPTH && self.skip(&shown, path).is_some() {
            return None;
        }
        if self.open.contains(&self.reader.canonical(path)) {
            self.out.push(
                Diagnostic::error("E0405", format!("`{shown}` includes itself"))
                    .at(pattern.span, "the circle closes here"),
            );
            return None;
        }
        if self.open.len() > yaml::MAX_DEPTH {
            let message = format!("includes are nested deeper than {} levels", yaml::MAX_DEPTH);
            self.out
                .push(Diagnostic::error("E0405", message).at(pattern.span, ""));
            return None;
        }
        if self.out.sources.iter().count() >= self.max_files {
            self.out.push(
                Diagnostic::error("E0405", format!("more than {} files", self.max_files))
                    .at(pattern.span, ""),
            );
            return None;
        }
        let bytes = match self.reader.bytes(path, yaml::MAX_BYTES + 1) {
            Ok(bytes) => bytes,
            Err(why) => {
                self.out.push(
                    Diagnostic::error("E0405", format!("`{shown}` cannot be read")).at(pattern.span, why),
                );
                return None;
            }
        };
        match self.load(shown, Some(path), &bytes)?.kind {
            NodeKind::Map(entries) => Some(entries),
            _ => {
                let file = self.out.sources.iter().count().saturating_sub(1);
                let at = Span::new(FileId(u16::try_from(file).unwrap_or(0)), 0, 1);
                self.out
                    .push(Diagnostic::error("E0203", "a configuration file is a block of keys").at(at, ""));
                None
            }
        }
    }
}

fn canonical(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_path_buf())
}

/// True for a key that concerns only its own file.
fn is_of_file(key: &Key) -> bool {
    &*key.name == "version" || key.name.starts_with("x-")
}

/// Adds the entries of included files to the existing ones: maps are merged, lists are appended, and other keys are
/// kept twice, so that the reader of the block reports them.
fn join(mut entries: Vec<(Key, Node)>, included: &[Rc<[(Key, Node)]>]) -> Vec<(Key, Node)> {
    let mut maps: BTreeMap<usize, Vec<(Key, Node)>> = BTreeMap::new();
    let mut lists: BTreeMap<usize, Vec<Node>> = BTreeMap::new();
    let more = included.iter().flat_map(|entries| entries.iter());
    for (key, node) in more.filter(|(key, _)| !is_of_file(key) && &*key.name != "include") {
        let known = (entries.iter().enumerate()).find(|(_, (known, _))| known.name == key.name);
        match (
            known.map(|(at, (_, known))| (at, &known.kind)),
            &node.kind,
            &*key.name,
        ) {
            (Some((at, NodeKind::Map(a))), NodeKind::Map(b), "listeners" | "clusters" | "policies") => {
                maps.entry(at).or_insert_with(|| a.to_vec()).extend_from_slice(b);
            }
            (Some((at, NodeKind::List(a))), NodeKind::List(b), "routes" | "caller_rules" | "tests") => {
                lists.entry(at).or_insert_with(|| a.to_vec()).extend_from_slice(b);
            }
            _ => entries.push((key.clone(), node.clone())),
        }
    }
    for (at, map) in maps {
        entries[at].1.kind = NodeKind::Map(map.into());
    }
    for (at, list) in lists {
        entries[at].1.kind = NodeKind::List(list.into());
    }
    entries
}
