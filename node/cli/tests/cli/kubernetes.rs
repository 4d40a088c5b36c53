//! Checks `config/kubernetes.yaml` against the Pod Security Standard `restricted`, and against the default limits.

use serde::Deserialize as _;
use serde_json::{Value, json};
use wiber_protocol::{config::ConfigFile, upkeep::ClusterLimits};

const MANIFESTS: &str = concat!(
    include_str!("../../../../config/kubernetes.yaml"),
    "---\n",
    include_str!("../../../../config/kubernetes-restore.yaml")
);
const GATEWAYS: &str = include_str!("../../../../config/kubernetes-app.yaml");
const MANUAL: &str = include_str!("../../../../docs/operate/kubernetes.md");
const SIZING: &str = include_str!("../../../../docs/reference/performance.md");

fn objects(kind: &str) -> impl Iterator<Item = Value> {
    let all =
        serde_yaml::Deserializer::from_str(MANIFESTS).map(|text| Value::deserialize(text).expect("YAML"));
    all.filter(move |object| object["kind"] == kind)
}

fn object(kind: &str) -> Value {
    objects(kind).next().expect("an object")
}

/// Fails if `object` has a key that is not listed in `allowed`.
#[track_caller]
fn assert_only_keys(object: &Value, allowed: &str) {
    for key in object.as_object().expect("an object").keys() {
        assert!(
            allowed.split(' ').any(|name| name == key),
            "compare `{key}` with the standard"
        );
    }
}

/// The Pod Security Standard forbids specific fields. This test uses an allowlist instead: it accepts only fields that
/// the standard does not restrict. It also checks the fields that the standard requires.
#[test]
fn the_pods_are_restricted() {
    for owner in ["StatefulSet", "Deployment", "Job"].into_iter().flat_map(objects) {
        check_restricted(&owner["spec"]["template"]);
    }
    let gateways = serde_yaml::Deserializer::from_str(GATEWAYS).next().unwrap();
    check_restricted(&Value::deserialize(gateways).unwrap()["spec"]["template"]);
}

#[test]
fn no_machine_gets_two_nodes_and_no_other_pod_counts_as_one() {
    let labels = |kind| object(kind)["spec"]["template"]["metadata"]["labels"].clone();
    let rules = &object("StatefulSet")["spec"]["template"]["spec"]["affinity"]["podAntiAffinity"];
    assert_eq!(
        rules["requiredDuringSchedulingIgnoredDuringExecution"],
        json!([{"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": labels("StatefulSet")}}])
    );
    for kind in ["Deployment", "Job"] {
        assert_ne!(labels(kind)["app"], labels("StatefulSet")["app"]);
    }
}

fn check_restricted(template: &Value) {
    assert_only_keys(&template["metadata"], "labels");
    let (pod, context) = (&template["spec"], &template["spec"]["securityContext"]);
    assert_only_keys(
        pod,
        "automountServiceAccountToken serviceAccountName enableServiceLinks restartPolicy securityContext affinity topologySpreadConstraints containers volumes",
    );
    assert_only_keys(context, "runAsNonRoot seccompProfile fsGroup fsGroupChangePolicy");
    assert_eq!(context["runAsNonRoot"], true);
    assert_eq!(context["seccompProfile"], json!({"type": "RuntimeDefault"}));
    for volume in pod["volumes"].as_array().expect("a list") {
        assert_only_keys(
            volume,
            "name configMap csi downwardAPI emptyDir ephemeral persistentVolumeClaim projected secret",
        );
    }
    for container in pod["containers"].as_array().expect("a list") {
        assert_only_keys(
            container,
            "name image imagePullPolicy command envFrom securityContext resources livenessProbe readinessProbe volumeMounts",
        );
        let context = &container["securityContext"];
        assert_only_keys(
            context,
            "readOnlyRootFilesystem allowPrivilegeEscalation capabilities",
        );
        assert_eq!(context["allowPrivilegeEscalation"], false);
        assert_eq!(context["capabilities"], json!({"drop": ["ALL"]}));
        for probe in ["livenessProbe", "readinessProbe"]
            .iter()
            .filter_map(|name| container.get(name))
        {
            assert_only_keys(&probe["httpGet"], "path port");
        }
    }
}

#[test]
fn the_memory_request_covers_the_manuals_table_for_the_pods_limits() {
    let text = object("ConfigMap")["data"]["cluster.yaml"].clone();
    let file = ConfigFile::parse_bytes(text.as_str().unwrap().as_bytes(), "the ConfigMap").unwrap();
    let limits: ClusterLimits = file.limits.of_cluster();
    let table = SIZING
        .lines()
        .skip_while(|line| !line.starts_with("| what | limit |"));
    let number = |cell: &str| cell.trim().replace(',', "").parse::<u64>().ok();
    let rows = table.skip(2).take_while(|line| !line.is_empty());
    let rows: Vec<Vec<_>> = rows
        .map(|row| row.split('|').skip(2).map(number).collect())
        .collect();
    for (row, limit) in rows.iter().zip([
        limits.topics,
        limits.tracked_records,
        limits.delayed_records,
        file.limits.max_ended_jobs,
    ]) {
        assert_eq!(
            (row[0], row[2]),
            (Some(limit), Some((limit * row[1].unwrap()).div_ceil(1 << 20)))
        );
    }
    let set = object("StatefulSet");
    let request =
        set["spec"]["template"]["spec"]["containers"][0]["resources"]["requests"]["memory"].as_str();
    let request_mib = number(request.unwrap().trim_end_matches("Gi")).unwrap() << 10;
    // The total must stay below 90% of the pod's memory request, because the alert fires at 90%.
    assert!(rows.iter().map(|row| row[2].unwrap()).sum::<u64>() < request_mib * 9 / 10);
    assert!(MANUAL.contains(&format!("The request of {}", request.unwrap())));
}
