//! The other URLs of a static file, whose restrictions a request for that file must pass.
//!
//! A file has several URLs because of `index`, `extensions`, precompressed copies, rewrites and routes that share a folder. This
//! module works back from the name of a file to those URLs, and routes each one with the host, headers and client of the request.
//! It does not look at the disk, so its results are candidates: the caller checks which of them really lead to the file.
//!
//! Three kinds of route publish a file on purpose, and are exempt from a restriction on its other URLs. One is an exception that
//! stands above the restricting route, as a public `/about` does above a protected catch-all. Another has a `root`, a rewrite or a
//! fallback that points into a blocked path, as a route for downloads does whose folder cannot be requested directly. The third
//! serves a folder that another route restricts as a whole, and so could otherwise serve nothing at all.
//!
//! A page that a restricted route serves for all its paths is protected too, unless it is also the front page of the request's own
//! route. A single-page application has one shell for `/admin` and for its public pages.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use http::Method;

use super::files::FileRules;
use super::resolve::{has_allow, refuses};
use super::spellings::{adds_to, restricts};
use super::{Listener, Route, Snapshot};
use bellwether_message::path;
use bellwether_message::rewrite::{InverseRewrite, Rewrite};
use bellwether_route::{MatchSettings, PathMatch, RequestView};

/// Codings of precompressed copies with their endings, the preferred first.
pub const COPIES: [(&str, &str); 3] = [("zstd", ".zst"), ("br", ".br"), ("gzip", ".gz")];

/// The folders that a listener serves, and the ways in which its routes map URLs to them.
#[derive(Debug)]
pub struct ServedFolders {
    /// By their roots, both as configured and as resolved.
    mounts: BTreeMap<PathBuf, Vec<Mount>>,
    /// The roots that have another name once links and `..` are resolved.
    resolved: BTreeMap<PathBuf, PathBuf>,
}

/// One way to map URLs to a folder. Routes that differ only in other respects, such as their hosts, share it.
#[derive(Debug)]
struct Mount {
    route: Arc<Route>,
    mapping: Mapping,
}

#[derive(Debug)]
enum Mapping {
    /// The URL names the file, perhaps through a rewrite that can be reversed in these ways.
    ByName(Vec<InverseRewrite>),
    /// The route looks up this path whatever the URL is, because of `files.fallback` or `rewrite.path`.
    FixedPage(String),
}

/// A restricted URL that may lead to a file.
#[derive(Debug)]
pub struct FileAlias {
    /// Index in [`Snapshot::routes`] of the route that restricts it.
    pub route: u32,
    /// True if that route refuses the request whatever its credentials are.
    pub is_blocked: bool,
    /// Normalised path of the URL.
    pub path: String,
    /// Folder in which the URL is looked up.
    pub files: Arc<FileRules>,
    /// Path that is looked up there.
    pub target: String,
    /// Not empty if the file would be the precompressed copy with this ending of the one that is found.
    pub ending: &'static str,
}

impl ServedFolders {
    /// None if no restriction can tell two URLs of a file apart. `resolve` gives the real path of a folder.
    pub(crate) fn new<'a>(
        mut routes: impl Iterator<Item = (&'a Arc<Route>, &'a MatchSettings)> + Clone,
        resolve: impl Fn(&Path) -> Option<PathBuf>,
    ) -> Option<Self> {
        let serving = (routes.clone()).filter_map(|(route, _)| Some((route, &route.files()?.root)));
        serving.clone().next()?;
        let is_selective =
            |matches: &MatchSettings| matches.path != PathMatch::Any || !matches.methods.is_empty();
        routes.find(|(route, matches)| restricts(route) && is_selective(matches))?;

        let mut mounts: BTreeMap<PathBuf, Vec<Mount>> = BTreeMap::new();
        for (route, root) in serving.clone() {
            Mount::add(mounts.entry(root.clone()).or_default(), route);
        }
        let mut resolved = BTreeMap::new();
        if mounts.len() > 1 {
            let real = mounts
                .keys()
                .filter_map(|root| Some((root.clone(), resolve(root)?)));
            resolved.extend(real.filter(|(root, real)| root != real));
        }
        for (route, root) in serving {
            if let Some(real) = resolved.get(root) {
                Mount::add(mounts.entry(real.clone()).or_default(), route);
            }
        }
        Some(Self { mounts, resolved })
    }

    /// The paths on the disk of a name below `root`.
    fn locations<'a>(&'a self, root: &'a Path, name: &'a str) -> impl Iterator<Item = PathBuf> {
        let roots = std::iter::once(root).chain(self.resolved.get(root).map(PathBuf::as_path));
        roots.map(move |root| root.join(name))
    }

    /// The mounts whose folders contain `location`, each with the name that it has there.
    fn mounts_of<'a>(&'a self, location: &'a Path) -> impl Iterator<Item = (&'a Mount, &'a str)> {
        let folders = location.ancestors().skip(1).filter_map(move |root| {
            Some((
                self.mounts.get(root)?,
                location.strip_prefix(root).ok()?.to_str()?,
            ))
        });
        folders.flat_map(|(mounts, name)| mounts.iter().map(move |mount| (mount, name)))
    }
}

impl Mount {
    fn add(mounts: &mut Vec<Self>, route: &Arc<Route>) {
        let unchanged = Rewrite::default();
        let rewrite = path_rewrite(route).unwrap_or(&unchanged);
        let inverses = match &route.path {
            PathMatch::Prefix(prefixes) => rewrite.inverses(prefixes),
            PathMatch::Exact(_) | PathMatch::Any | PathMatch::Regex(_) => rewrite.inverses(&[]),
        };
        let fallback = route.files().and_then(|files| files.fallback.as_deref());
        let fixed_page = (rewrite.fixed_path().map(str::to_owned))
            .or_else(|| fallback.map(path::of_file_name))
            .filter(|_| restricts(route));
        for mapping in std::iter::once(Mapping::ByName(inverses)).chain(fixed_page.map(Mapping::FixedPage)) {
            let is_known = |mount: &Self| {
                discriminant(&mount.mapping) == discriminant(&mapping) && mount.is_used_by(route)
            };
            if !mounts.iter().any(is_known) {
                let route = Arc::clone(route);
                mounts.push(Self { route, mapping });
            }
        }
    }

    /// True if `route` maps URLs to files in this way.
    fn is_used_by(&self, route: &Route) -> bool {
        let has_same_names = (self.route.files().zip(route.files())).is_some_and(|(ours, theirs)| {
            ours.index == theirs.index
                && ours.extensions == theirs.extensions
                && ours.shows_dot_files == theirs.shows_dot_files
                && ours.link_targets == theirs.link_targets
        });
        has_same_names && self.has_folder_of(route)
    }

    /// True if `route` looks for a URL at the same place, although perhaps not with the same `index` and `extensions`.
    fn has_folder_of(&self, route: &Route) -> bool {
        let rewrite = path_rewrite(route);
        let Some((ours, theirs)) = self.route.files().zip(route.files()) else {
            return false;
        };
        let has_same_paths = || self.route.path == route.path;
        let maps_alike = match self.mapping {
            Mapping::ByName(_) => rewrite.is_none() || has_same_paths(),
            Mapping::FixedPage(_) => ours.fallback == theirs.fallback && has_same_paths(),
        };
        maps_alike && ours.root == theirs.root && path_rewrite(&self.route) == rewrite
    }

    /// The paths of the URLs for which this mount would try the file `name`.
    fn paths_of(&self, name: &str) -> Vec<String> {
        let Some(files) = self.route.files() else {
            return Vec::new();
        };
        let stems = files.extensions.iter().filter_map(|end| without_end(name, end));
        let folders = (files.index.iter())
            .filter_map(|index| without_end(name, index))
            .filter(|folder| folder.is_empty() || folder.ends_with('/'));
        let mut paths = Vec::new();
        let mut add = |target: &str| match &self.mapping {
            Mapping::ByName(inverses) => {
                let sources = inverses.iter().filter_map(|inverse| inverse.source_of(target));
                paths.extend(sources.filter(|path| path.starts_with('/')));
            }
            Mapping::FixedPage(page) if page.eq_ignore_ascii_case(target) => {
                paths.extend(sample_paths(&self.route.path));
            }
            Mapping::FixedPage(_) => {}
        };
        for name in std::iter::once(name).chain(stems) {
            add(&path::of_file_name(name));
        }
        for folder in folders {
            let target = path::of_file_name(folder);
            add(&target);
            add(target.trim_end_matches('/'));
        }
        paths
    }

    /// The path that this mount looks up for a URL.
    fn target_of(&self, path: &str) -> Option<String> {
        if let Mapping::FixedPage(page) = &self.mapping {
            return Some(page.clone());
        }
        let Some(rewrite) = path_rewrite(&self.route) else {
            return Some(path.to_owned());
        };
        let spellings = path::Spellings {
            one: path,
            sent: path,
        };
        let target = rewrite.target(spellings, None, self.route.path.matched_prefix(path));
        let target = target.ok()?.unwrap_or_else(|| path.to_owned());
        target.split('?').next().map(str::to_owned)
    }
}

impl Listener {
    /// The restricted URLs that may lead to the file `name` in the folder of `own`, which is the route of the request `view`.
    /// `link_target` is the real place of the file, if its name passes through a symbolic link. Restrictions that the request has
    /// already passed on its own route are left out.
    pub fn restricted_aliases(
        &self,
        snapshot: &Snapshot,
        own: &Route,
        view: &RequestView<'_>,
        name: &str,
        link_target: Option<&Path>,
    ) -> Vec<FileAlias> {
        let search = |listener: &Self| listener.aliases_by_table(snapshot, own, view, name, link_target);
        let (mut now, before) = self.now_and_before(view.client_ip, search);
        now.extend(before.into_iter().flatten());
        now
    }

    fn aliases_by_table(
        &self,
        snapshot: &Snapshot,
        own: &Route,
        view: &RequestView<'_>,
        name: &str,
        link_target: Option<&Path>,
    ) -> Vec<FileAlias> {
        let (Some(folders), Some(files)) = (self.served_folders.as_deref(), own.files()) else {
            return Vec::new();
        };
        let mut search = AliasSearch {
            listener: self,
            snapshot,
            folders,
            own,
            view,
            found: Vec::new(),
        };
        let link_name = link_target.and_then(|target| target.strip_prefix(&files.root).ok()?.to_str());
        let names = std::iter::once(name).chain(link_name);
        let inside = names.flat_map(|name| folders.locations(&files.root, name));
        let outside = link_target.filter(|_| link_name.is_none());
        for location in inside.chain(outside.map(Path::to_path_buf)) {
            for (mount, name_there) in folders.mounts_of(&location) {
                if matches!(mount.mapping, Mapping::FixedPage(_)) && is_front_page(own, files, name) {
                    continue;
                }
                search.add_file(mount, name_there, "");
                for (_, ending) in COPIES {
                    if let Some(original) = without_end(name_there, ending) {
                        search.add_file(mount, original, ending);
                    }
                }
            }
        }
        search.found
    }
}

/// The search for the restricted URLs of the file that one request is about to get.
struct AliasSearch<'a> {
    listener: &'a Listener,
    snapshot: &'a Snapshot,
    folders: &'a ServedFolders,
    own: &'a Route,
    view: &'a RequestView<'a>,
    found: Vec<FileAlias>,
}

impl AliasSearch<'_> {
    fn add_file(&mut self, mount: &Mount, name: &str, ending: &'static str) {
        let spellings = self.listener.restricted_spellings.as_deref();
        for path in mount.paths_of(name) {
            // A file system that ignores case serves the file under the spelling of a restriction too.
            let respelled = spellings.into_iter().flat_map(|all| all.in_other_case(&path));
            for path in respelled.chain([path.clone()]) {
                if path != self.view.path {
                    self.found
                        .extend(self.alias(mount, &path, self.view.method, ending));
                }
                if *self.view.method == Method::HEAD {
                    self.found.extend(self.alias(mount, &path, &Method::GET, ending));
                }
            }
        }
    }

    /// The alias for this URL of a mount, if its route asks more of the request than the request's own route does.
    fn alias(&self, mount: &Mount, path: &str, method: &Method, ending: &'static str) -> Option<FileAlias> {
        let view = RequestView {
            path,
            method,
            ..*self.view
        };
        let table = &self.listener.table;
        let first = table.find(&view)?;
        let (index, is_denied) = match self.listener.by_rules(self.snapshot, &view, first) {
            Ok(index) => (index?, false),
            Err(closing) => (closing, true),
        };
        let route = self.route(index)?;
        let is_blocked = is_denied || refuses(route);
        if std::ptr::eq(route, self.own) || !(is_blocked || adds_to(route, Some(self.own))) {
            return None;
        }
        let concerns_file = match route.files() {
            Some(_) => mount.has_folder_of(route),
            // The route takes the URL away from the folder. Its rate limits protect only its own service, but the file may be
            // a saved copy of the page to which it denies access. Under another prefix it is not: `/static/admin` has only styles.
            None if refuses(route) => true,
            None => (is_blocked || has_allow(route)) && mount.has_folder_of(self.own),
        };
        let mut matching = std::iter::successors(Some(first), |last| table.find_from(&view, last + 1));
        let is_mounted = matching.any(|index| self.route(index).is_some_and(|route| mount.is_used_by(route)));
        let is_exempt = || {
            self.is_exception_to(index)
                || self.points_into_block(route, path)
                || self.shares_whole_folder(mount, route)
        };
        if !concerns_file || !is_mounted || is_exempt() {
            return None;
        }
        Some(FileAlias {
            route: *self.listener.routes.get(index)?,
            is_blocked,
            path: path.to_owned(),
            files: Arc::clone(mount.route.files()?),
            target: mount.target_of(path)?,
            ending,
        })
    }

    fn route(&self, index: usize) -> Option<&Route> {
        self.listener.route_at(self.snapshot, Some(index))
    }

    /// True if the route at `index` matches the request's path too, and the request's own route stands above it.
    fn is_exception_to(&self, index: usize) -> bool {
        self.route(index)
            .is_some_and(|route| route.path.matches(self.view.path))
            && (0..index).any(|above| {
                self.route(above)
                    .is_some_and(|route| std::ptr::eq(route, self.own))
            })
    }

    /// True if `route` restricts everything in its folder, and the request's own route has that folder or a part of it as its root.
    fn shares_whole_folder(&self, mount: &Mount, route: &Route) -> bool {
        let Some((own, theirs)) = self.own.files().zip(route.files()) else {
            return false;
        };
        let is_inside =
            |inner: PathBuf| (self.folders.locations(&theirs.root, "")).any(|outer| inner.starts_with(outer));
        matches!(mount.mapping, Mapping::ByName(_))
            && !mount.has_folder_of(self.own)
            && mount.paths_of("-").iter().any(|path| route.path.matches(path))
            && self.folders.locations(&own.root, "").any(is_inside)
    }

    /// True if `route` blocks the very folder or file to which the request's own route points. `path` is the blocked URL.
    fn points_into_block(&self, route: &Route, path: &str) -> bool {
        let Some(files) = self.own.files().filter(|_| refuses(route)) else {
            return false;
        };
        if (files.fallback.as_deref()).is_some_and(|page| path::of_file_name(page) == path) {
            return true;
        }
        let start = path_rewrite(self.own)
            .map(Rewrite::fixed_start)
            .unwrap_or_default();
        let start = path::fully_decoded(&start);
        let is_blocked = |path: &String| route.path.matches(path) || route.path.matches(&format!("{path}/"));
        (self.folders.locations(&files.root, start.trim_matches('/'))).any(|location| {
            (self.folders.mounts_of(&location))
                .any(|(mount, name)| mount.paths_of(name).iter().any(is_blocked))
        })
    }
}

/// True if the file `name` is the top-level index or the fixed page of `route`, which has these `files`, or a copy of that page.
fn is_front_page(route: &Route, files: &FileRules, name: &str) -> bool {
    let original = COPIES.iter().find_map(|(_, ending)| name.strip_suffix(ending));
    let mut pages = files.index.iter().chain(&files.fallback);
    pages.any(|page| page == name || Some(page.as_str()) == original)
        || path_rewrite(route).is_some_and(|rewrite| rewrite.fixed_path().is_some())
}

/// Paths that stand for all those of a condition. An exception may take a prefix itself, so one below it is included.
fn sample_paths(condition: &PathMatch) -> Vec<String> {
    match condition {
        PathMatch::Exact(paths) => paths.to_vec(),
        PathMatch::Prefix(prefixes) => (prefixes.iter())
            .flat_map(|prefix| [prefix.clone(), format!("{prefix}/-")])
            .collect(),
        PathMatch::Any | PathMatch::Regex(_) => Vec::new(),
    }
}

fn path_rewrite(route: &Route) -> Option<&Rewrite> {
    route.rewrite.as_deref().filter(|rewrite| rewrite.changes_path())
}

/// `name` without its `end`. Letter case is ignored, as some file systems do.
fn without_end<'a>(name: &'a str, end: &str) -> Option<&'a str> {
    let (start, rest) = name.split_at_checked(name.len().checked_sub(end.len())?)?;
    rest.eq_ignore_ascii_case(end).then_some(start)
}
