//! `translate`: what the controller would do with the objects in some files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bellwether_translate::mesh::{Files, Pod, Services};
use bellwether_translate::workload::PodSettings;
use bellwether_translate::{Event, Kind, Objects, Settings, Translation, Translator, to_yaml};
use serde_json::{Map, Value, json};

use crate::{Context as _, DEFAULT_CONTROLLER_NAME, DEFAULT_IMAGE, Result};

/// As the proxy's for an invalid configuration.
const NOT_ACCEPTED: u8 = 3;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "The exit code is 3 if an object is not accepted, has an unresolved reference or a \
        misspelled kind, or if any part of an Ingress is blocked or left out.\n\nExample:\n  \
        bellwether-gateway translate manifests/*.yaml --output translated"
)]
pub(crate) struct Options {
    /// Manifest files, including the GatewayClass and the Services and Secrets that they refer to; `-` reads standard input
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Write the files and manifests of each Gateway into this new folder
    #[arg(short, long, value_name = "FOLDER")]
    output: Option<PathBuf>,
    /// The `controllerName` of the GatewayClasses to translate
    #[arg(long, default_value = DEFAULT_CONTROLLER_NAME, value_name = "NAME")]
    controller_name: String,
    /// Also translate the routes and policies on Services, as `control --mesh` does
    #[arg(long)]
    mesh: bool,
    /// Also write the configuration that this pod's sidecar would get to FOLDER/sidecar; requires --mesh and --output
    #[arg(long, value_name = "FILE", requires_all = ["mesh", "output"])]
    pod: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let mut objects = Objects::default();
    let mut left_out = Vec::new();
    for file in &options.files {
        let text = read(file).context(format_args!("cannot read {}", file.display()))?;
        let found = objects
            .read_manifests(&text)
            .map_err(|error| format!("{}: {error}", file.display()))?;
        if found.objects == 0 {
            // As after a `kubectl` that has failed: the other files alone would pass.
            return Err(match file == Path::new("-") {
                true => "standard input has no objects".to_owned(),
                false => format!("{} has no objects", file.display()),
            });
        }
        left_out.extend(found.left_out);
    }
    let settings = Settings {
        controller_name: options.controller_name.clone(),
        pods: PodSettings {
            image: DEFAULT_IMAGE.to_owned(),
            ..PodSettings::default()
        },
    };
    let mut translator = Translator::new(settings.clone());
    if options.mesh {
        translator.enable_mesh();
    }
    let mut translation = translator.translate(&objects, &BTreeMap::new());
    translation
        .events
        .extend(of_other_classes(&objects, &translation, &settings));

    let mut report = Map::new();
    for (key, status) in &translation.statuses {
        let is_ours = objects
            .get(key)
            .is_some_and(|object| status.merge(object, "").is_some());
        if is_ours {
            report.insert(key.to_string(), status.to_json());
        }
    }
    if report.is_empty() {
        let name = &settings.controller_name;
        let for_mesh = if options.mesh {
            ", or a Service with a route or policy"
        } else {
            ""
        };
        let mut error =
            format!("nothing to translate: add a GatewayClass with `controllerName: {name}`{for_mesh}");
        error.extend(left_out.iter().map(|(object, why)| format!("\n{object}: {why}")));
        return Err(error);
    }
    let events = translation
        .events
        .iter()
        .map(|event| (event.object.to_string(), event.message.clone()));
    for (object, message) in events.chain(left_out.iter().cloned()) {
        let entry = report.entry(object).or_insert_with(|| json!({}));
        match &mut entry["warnings"] {
            Value::Array(warnings) => warnings.push(json!(message)),
            none => *none = json!([message]),
        }
    }
    if let Some(folder) = &options.output {
        let sidecar = options
            .pod
            .as_ref()
            .map(|file| sidecar_files(file, &translator.services()))
            .transpose()?;
        write(folder, &translation, sidecar)
            .context(format_args!("cannot write the new folder {}", folder.display()))?;
    }
    let report = Value::Object(report);
    std::io::stdout()
        .write_all(to_yaml(&report).as_bytes())
        .context("cannot print")?;
    Ok(
        if has_fault(&report) || !left_out.is_empty() || translation.events.iter().any(Event::is_fault) {
            NOT_ACCEPTED.into()
        } else {
            ExitCode::SUCCESS
        },
    )
}

/// Names the Ingresses about which the translation says nothing. In a cluster they belong to another controller.
fn of_other_classes(objects: &Objects, translation: &Translation, settings: &Settings) -> Vec<Event> {
    let warned: BTreeSet<_> = translation.events.iter().map(|event| &event.object).collect();
    let keys = objects.of(Kind::Ingress).map(|ingress| ingress.key());
    keys.filter(|key| !translation.statuses.contains_key(key) && !warned.contains(key))
        .map(|key| Event {
            object: key.clone(),
            reason: "OtherClass",
            message: format!(
                "it is left out: `ingressClassName` must name an IngressClass with `controller: {}`",
                settings.controller_name
            ),
        })
        .collect()
}

fn read(file: &Path) -> std::io::Result<String> {
    if file != Path::new("-") {
        return fs::read_to_string(file);
    }
    let mut text = String::new();
    std::io::stdin().read_to_string(&mut text)?;
    Ok(text)
}

/// `Programmed` does not count, because there are no pods.
fn has_fault(status: &Value) -> bool {
    match (status["type"].as_str(), status) {
        (Some("Accepted" | "ResolvedRefs"), _) => status["status"] == "False",
        (Some("PartiallyInvalid" | "Conflicted"), _) => status["status"] == "True",
        (_, Value::Object(fields)) => fields.values().any(has_fault),
        (_, Value::Array(items)) => items.iter().any(has_fault),
        _ => false,
    }
}

/// What the pod in this manifest gets once it has called every Service.
fn sidecar_files(manifest: &Path, services: &Services) -> Result<Files> {
    let name = manifest.display().to_string();
    let text = read(manifest).context(format_args!("cannot read {name}"))?;
    let pod: Pod = bellwether_translate::mesh::read_pod(&text).map_err(|error| format!("{name}: {error}"))?;
    let mut shares = services.shares().clone();
    shares.extend(services.shares_for(&pod));
    Ok(shares
        .into_values()
        .flatten()
        .chain(services.rules_for(&pod))
        .collect())
}

fn write(output: &Path, translation: &Translation, sidecar: Option<Files>) -> std::io::Result<()> {
    // Only for its owner, because there are private keys.
    fs::DirBuilder::new().mode(0o700).create(output)?;
    if let Some(files) = sidecar {
        let folder = output.join("sidecar");
        fs::create_dir(&folder)?;
        files
            .iter()
            .try_for_each(|(name, file)| fs::write(folder.join(name), &*file.text))?;
    }
    for (name, gateway) in &translation.gateways {
        // No API server has checked these names.
        let name = format!("{}_{}", name.namespace, name.name).replace('/', "_");
        let folder = output.join(&name);
        fs::create_dir(&folder)?;
        for (name, file) in &gateway.files {
            fs::write(folder.join(name), &*file.text)?;
        }
        let manifests: Vec<String> = gateway.manifests.iter().map(to_yaml).collect();
        fs::write(
            output.join(format!("{name}.manifests.yaml")),
            manifests.join("---\n"),
        )?;
    }
    Ok(())
}
