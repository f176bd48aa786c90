// Reads the documents of an import. EnvoyFilters become patches, and other documents pass through.
import type { EnvoyFilterSpec } from "#agent/api/extensions/envoy-filter.ts";
import { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import { checkResource } from "#agent/api/parse-resource.ts";
import { canonicalJson, refOf, titleOf } from "#agent/api/resource.ts";
import { DEFAULT_NAMESPACE, ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { isMapping, type Mapping } from "#agent/api/schema/document.ts";
import { type InputFile, readYaml } from "#agent/api/yaml/documents.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { type Draft, merged, validated } from "./draft.ts";
import { type EnvoyFilter, Patch, Untranslatable } from "./patch.ts";
import { luaFilter } from "./plugins.ts";
import { addStored } from "./stored.ts";
import { gatewaysWithout, selectWorkloads } from "./workloads.ts";

/** Throws a CommandFailure for a file that is not YAML. */
export function readInput(files: readonly InputFile[], draft: Draft, namespace?: string): void {
  const documents = readDocuments(files, draft).map(({ location, document }) => ({
    location,
    document: inNamespace(document, namespace),
  }));
  const filters = documents.filter(({ document }) => isFilter(document));
  // The EnvoyFilters come last, because they refer to Workloads and Gateways.
  addDocuments(
    documents.filter(({ document }) => !isFilter(document)),
    draft,
  );
  addStored(draft, new Set(filters.map(({ document }) => qualifiedName(document))));
  addDocuments(filters, draft);
  const isLocal = ({ filter }: Patch) => Number(filter.namespace !== ROOT_NAMESPACE);
  draft.patches.sort(
    (first, second) =>
      first.filter.priority - second.filter.priority || isLocal(first) - isLocal(second),
  );
}

const metadataOf = (document: Mapping) => new ProtoMessage(document).message("metadata");

const qualifiedName = (document: Mapping): string =>
  `${metadataOf(document).text("namespace") || DEFAULT_NAMESPACE}/${metadataOf(document).text("name")}`;

const inNamespace = (document: Mapping, namespace: string | undefined): Mapping =>
  metadataOf(document).has("namespace") ||
  /^(?:MeshConfig|Namespace|GatewayClass)$/.test(String(document["kind"]))
    ? document
    : merged(document, { metadata: { namespace } });

function addDocuments(
  documents: readonly { location: string; document: Mapping }[],
  draft: Draft,
): void {
  const seen = new Map<string, string>();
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
}

const isFilter = (document: Mapping): boolean => document["kind"] === "EnvoyFilter";

function addDocument(
  document: Mapping,
  location: string,
  draft: Draft,
  seen: Map<string, string>,
): void {
  const patches = isFilter(document) ? readFilter(document, location, draft) : [];
  const valid = patches[0]?.filter.document ?? validated(document);
  if (seen.get(refOf(valid)) === canonicalJson(document)) return;
  if (seen.has(refOf(valid)))
    throw new Untranslatable("an earlier document has the same name", "rename or remove one");
  seen.set(refOf(valid), canonicalJson(document));
  if (patches.length === 0) draft.resources.push(valid);
  draft.patches.push(...patches);
}

function readDocuments(files: readonly InputFile[], draft: Draft) {
  return [...readYaml(files)].flatMap(({ file, items, findings }) => {
    for (const { location, reason, is } of findings) {
      if (is === "invalid")
        throw new CommandFailure(
          `${location} ${reason}`,
          "correct it, or render the template first",
        );
      if (is === "repeated_key")
        draft.report({ location: file, title: `line ${location.slice(file.length + 1)}` }, [
          "todo",
          "a key is repeated, and only its last value applies, as with `kubectl apply`",
          "check that the earlier values are not needed",
        ]);
    }
    return items.map(([item]) => ({ location: file, document: isMapping(item) ? item : {} }));
  });
}

function readFilter(written: Mapping, location: string, draft: Draft): Patch[] {
  const { configPatches, ...rest } = isMapping(written["spec"]) ? written["spec"] : ({} as Mapping);
  const placeholder = {
    applyTo: "HTTP_FILTER",
    patch: { operation: "ADD", value: luaFilter("", "--") },
  };
  const document = validated({
    ...written,
    apiVersion: "networking.istio.io/v1alpha3",
    spec: { ...rest, configPatches: [placeholder] },
  });
  const {
    workloadSelector: { labels = {} } = {},
    targetRefs,
    priority = 0,
  } = document.spec as EnvoyFilterSpec;
  const hasLabels = Object.keys(labels).length > 0;
  const { namespace } = document.metadata;
  const workloads = targetRefs ? [] : selectWorkloads(draft, namespace, labels);
  const labelled =
    workloads.length > 0 ? workloads : selectWorkloads(draft, ROOT_NAMESPACE, labels);
  const selectsGateways =
    targetRefs?.every(({ kind }) => kind.startsWith("Gateway")) ??
    (hasLabels && labelled.length > 0
      ? labelled.every(({ spec }) => spec.process.agent)
      : Object.entries(labels).some((label) => GATEWAY_LABEL.test(label.join("="))));
  const filter = {
    location,
    title: titleOf(document),
    document,
    namespace,
    labels: hasLabels ? labels : undefined,
    targetRefs,
    priority,
    selectsGateways,
    workloads,
    otherGateways: gatewaysWithout(workloads, draft),
  };
  if (!targetRefs && workloads.length === 0) reportNoWorkloads(filter, written, draft);
  return [configPatches ?? []]
    .flat()
    .map((patch, i) => new Patch(filter, patch, ["spec", "configPatches", i]));
}

function reportNoWorkloads(filter: EnvoyFilter, written: Mapping, draft: Draft): void {
  // Gateways rarely run in `default`, so the file probably got its namespace when it was applied.
  if (filter.selectsGateways && !metadataOf(written).has("namespace"))
    draft.report(filter, [
      "opens",
      `it has no namespace, so the result selects only gateways in ${filter.namespace}`,
      "give the gateway's namespace with --namespace",
    ]);
  else if (draft.stored)
    draft.report(filter, [
      "todo",
      "it selects no declared Workload",
      "correct its namespace and labels, or declare the Workload and repeat the import",
    ]);
}

/** The labels of Istio's gateway charts, and of the pods of a Gateway API Gateway. */
const GATEWAY_LABEL = /^istio=|gateway-name=|(?:in|e)gress-?gateway|=istio-(?:ingress|gateway)/;
