// The fail-closed form of a TrafficExtension, WasmPlugin or EnvoyFilter. A plug-in may restrict
// outgoing requests too, which no AuthorizationPolicy can deny. So another plug-in takes its place.
import { readPatches } from "#agent/api/extensions/envoy-patches.ts";
import { typeOf } from "#agent/api/kinds.ts";
import { targetingOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { denyAll } from "./closed-authorization.ts";
import { DocumentReader, FieldPath, OWN_CAPABILITIES } from "./document-reader.ts";

const REJECT_ALL = `function envoy_on_request(handle)
  handle:respond({[":status"] = "503"}, "this agent does not support a plug-in: upgrade the agent")
end`;

export function closedPlugin(
  document: ResourceDocument,
  reader: DocumentReader,
  path: FieldPath,
): ResourceDocument {
  const { configPatches } = reader.readDeep(document.spec, path);
  const { others, findings } = readPatches(Array.isArray(configPatches) ? configPatches : []);
  if (others.length > 0 || findings.some(({ severity }) => severity === "error"))
    reader.note(path.in("configPatches"));
  if (reader.count === 0) return document;
  const selecting = new FieldPath("spec", OWN_CAPABILITIES.fieldsOf("TrafficExtension"));
  const {
    action: _,
    rules: __,
    ...targets
  } = denyAll(targetingOf(document), new DocumentReader(), selecting);
  const { name, namespace } = document.metadata;
  return {
    ...typeOf("TrafficExtension"),
    metadata: { name: `${document.kind.toLowerCase()}.${name}`, namespace },
    spec: { ...targets, phase: "AUTHN", lua: { inlineCode: REJECT_ALL } },
  };
}
