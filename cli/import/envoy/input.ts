// Reads the documents of an import. EnvoyFilters become patches, and other documents pass through.
import type { EnvoyFilterSpec } from "#agent/api/extensions/envoy-filter.ts";
import { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import { parseKubernetesYaml, valueOfDocument } from "#agent/api/kubernetes-yaml.ts";
import { checkResource } from "#agent/api/parse-resource.ts";
import { itemsOf } from "#agent/api/read-yaml.ts";
import { refOf, titleOf } from "#agent/api/resource.ts";
import { isMapping, type Mapping } from "#agent/api/schema/document.ts";
import { messageOf } from "#agent/base/errors.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { type Draft, validated } from "./draft.ts";
import { Patch, Untranslatable } from "./patch.ts";
import { luaFilter } from "./scripts.ts";

export interface InputFile {
  readonly location: string;
  readonly text: string;
}

/** Throws a CommandFailure for a file that is not YAML. */
export function readInput(files: readonly InputFile[], draft: Draft): void {
  const documents = files.flatMap((file) =>
    readDocuments(file).map((document) => ({ ...file, document })),
  );
  const seen = new Set<string>();
  // The Workloads determine which EnvoyFilters select gateways.
  documents.sort(
    (first, second) => Number(isFilter(first.document)) - Number(isFilter(second.document)),
  );
  for (const { location, document } of documents) {
    const root = new ProtoMessage(document);
    const origin = {
      location,
      title: `${root.text("kind") ?? "document"} ${root.message("metadata").text("name") ?? "without a name"}`,
    };
    const { resource, problems } = checkResource(document);
    const tooLarge = problems.find(({ path }) => path === "");
    if (resource === undefined && problems.every(({ severity }) => severity === "warning"))
      draft.kubernetes.push(document);
    else if (
      !isFilter(document) &&
      /^(?!.*(?:istio\.io|ironmesh\.dev|k8s\.io)\/).+\//.test(root.text("apiVersion") ?? "")
    )
      draft.report(origin, [
        "todo",
        "it is left out, because it configures another product",
        "apply it there",
      ]);
    else {
      const failure = draft.attempt(() => {
        if (tooLarge) throw new Untranslatable(`it ${tooLarge.reason}`);
        addDocument(document, location, draft, seen);
      });
      if (failure) draft.report(origin, ["opens", `left out: ${failure.message}`, failure.hint]);
    }
  }
  draft.patches.sort((first, second) => first.filter.priority - second.filter.priority);
}

const isFilter = (document: Mapping): boolean => document["kind"] === "EnvoyFilter";

function addDocument(document: Mapping, location: string, draft: Draft, seen: Set<string>): void {
  const patches = isFilter(document) ? readFilter(document, location, draft) : [];
  const valid = patches[0]?.filter.document ?? validated(document);
  if (seen.has(refOf(valid)))
    throw new Untranslatable("an earlier document has the same name", "rename or remove one");
  seen.add(refOf(valid));
  if (patches.length === 0) draft.resources.push(valid);
  draft.patches.push(...patches);
}

function readDocuments({ location, text }: InputFile): Mapping[] {
  try {
    return parseKubernetesYaml(text).flatMap((document) => {
      if (document.errors.length > 0) throw document.errors[0];
      const value = document.contents && valueOfDocument(document, () => undefined);
      return value === null ? [] : itemsOf(value).map(([item]) => (isMapping(item) ? item : {}));
    });
  } catch (error) {
    throw new CommandFailure(
      `${location} is not YAML: ${messageOf(error)}`,
      "correct it, or render the template first",
    );
  }
}

function readFilter(written: Mapping, location: string, draft: Draft): Patch[] {
  const { configPatches, filters, workloadLabels, ...rest } = isMapping(written["spec"])
    ? written["spec"]
    : ({} as Mapping);
  const placeholder = {
    applyTo: "HTTP_FILTER",
    patch: { operation: "ADD", value: luaFilter("", "--") },
  };
  const document = validated({
    ...written,
    apiVersion: "networking.istio.io/v1alpha3",
    spec: {
      workloadSelector: workloadLabels && { labels: workloadLabels },
      ...rest,
      configPatches: [placeholder],
    },
  });
  const {
    workloadSelector: { labels = {} } = {},
    targetRefs,
    priority = 0,
  } = document.spec as EnvoyFilterSpec;
  const hasLabels = Object.keys(labels).length > 0;
  const selected = draft
    .all("Workload")
    .filter(({ metadata }) => hasLabels && labelsMatch(labels, metadata.labels ?? {}));
  const selectsGateways =
    targetRefs?.every(({ kind }) => kind.startsWith("Gateway")) ??
    (selected.length > 0
      ? selected.every(({ spec }) => spec.process.agent)
      : Object.entries(labels).some((label) => GATEWAY_LABEL.test(label.join("="))));
  const filter = {
    location,
    title: titleOf(document),
    document,
    namespace: document.metadata.namespace,
    labels: hasLabels ? labels : undefined,
    targetRefs,
    priority,
    selectsGateways,
  };
  // Gateways rarely run in `default`, so the file probably got its namespace when it was applied.
  if (
    hasLabels &&
    selectsGateways &&
    !new ProtoMessage(written).message("metadata").has("namespace") &&
    !selected.some(({ metadata }) => metadata.namespace === filter.namespace)
  )
    draft.report(filter, [
      "opens",
      `it has no namespace, so the result selects only gateways in ${filter.namespace}`,
      "write the gateway's namespace as `metadata.namespace`",
    ]);
  return [
    ...[configPatches ?? []]
      .flat()
      .map((patch, i) => new Patch(filter, patch, ["spec", "configPatches", i])),
    ...[filters ?? []]
      .flat()
      .map((entry, i) => new Patch(filter, upgradeFilter(entry), ["spec", "filters", i])),
  ];
}

/** The labels of Istio's gateway charts, and of the pods of a Gateway API Gateway. */
const GATEWAY_LABEL = /^istio=|gateway-name=|(?:in|e)gress-?gateway|=istio-(?:ingress|gateway)/;

/** Converts an entry of `filters`, the form before Istio 1.3. */
function upgradeFilter(written: unknown): Mapping {
  const entry = new ProtoMessage(written);
  const listener = entry.message("listener_match");
  listener.oneOf("listener_protocol", ["HTTP", "ALL"]);
  const position = entry.message("insert_position");
  const index = position.text("index") ?? "FIRST";
  const filterChain = { filter: { subFilter: { name: position.text("relative_to") } } };
  const patch = {
    applyTo: `${entry.text("filter_type")}_FILTER`,
    match: {
      context: listener.text("listener_type"),
      listener: { portNumber: listener.count("port_number"), filterChain },
    },
    patch: {
      operation: index === "LAST" ? "ADD" : `INSERT_${index}`,
      value: { name: entry.text("filter_name"), config: entry.value("filter_config") },
    },
  };
  const [unknown] = [...entry.unread(), ...entry.findings.map(({ path }) => path)];
  if (unknown) throw new Untranslatable(`${unknown.join(".")} in \`filters\` has no equivalent`);
  return JSON.parse(JSON.stringify(patch));
}
