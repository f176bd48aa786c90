// Translates EnvoyFilters into our resources (docs/design/plugins.md). A translator reads the
// fields that it can express. Every field that stays unread is then reported, so none is lost
// silently.

import type { SpecPath } from "#agent/api/extensions/plugin-code.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { Mapping, ResourceDocument } from "#agent/api/schema/document.ts";
import type { InputFile } from "#agent/api/yaml/documents.ts";
import type { Problem } from "#agent/base/result.ts";
import { type Advice, type Effect, inOrder, type Loss, NO_ACTION } from "#cli/import/losses.ts";
import type { Programs } from "#cli/options/programs.ts";
import {
  CHECK,
  FIELD_ADVICE,
  FIELD_EQUIVALENTS,
  INTERNAL_FIELD,
  PATCH_EQUIVALENTS,
  UNKNOWN_PATCH,
} from "./advice.ts";
import { translateJwt } from "./authentication.ts";
import { translateExtAuthz } from "./authorization.ts";
import { translateBuffer, translateCompressor } from "./bodies.ts";
import { Draft, merged, type Translator, validated } from "./draft.ts";
import { translateProcessorRoutes } from "./ext-proc.ts";
import { readInput } from "./input.ts";
import { type EnvoyFilter, type Patch, shortType } from "./patch.ts";
import {
  isPlugin,
  reportImagesWithoutRegistry,
  translateAddedCluster,
  translatePlugin,
} from "./plugins.ts";
import { reportPreflights } from "./preflights.ts";
import { translateGlobalRateLimit, translateLocalRateLimit } from "./rate-limits.ts";
import { readRouteScope } from "./scope.ts";
import { removeUnchanged } from "./stored.ts";

/**
 * By the type of an added HTTP filter, or by what else a patch does. Filters come before routes and
 * clusters, because they read those too.
 */
const TRANSLATORS = new Map<string, readonly Translator[]>([
  ["plugin", [translatePlugin]],
  ["localratelimit", [translateLocalRateLimit, reportPreflights]],
  ["ratelimit", [translateGlobalRateLimit, reportPreflights]],
  ["extauthz", [translateExtAuthz, reportPreflights]],
  ["jwtauthn", [translateJwt, reportPreflights]],
  ["compressor", [translateCompressor]],
  ["buffer", [translateBuffer]],
  ["changed routes", [readRouteScope, translateProcessorRoutes]],
  ["added cluster", [translateAddedCluster]],
  // Only their fields are reported, each with its equivalent.
  ["changed settings", [({ root }) => root.copy("match")]],
]);

const ISTIO_TELEMETRY =
  /"(?:envoy\.wasm|istio)\.(?:stats|metadata_exchange|attributegen)"|\/stats\.PluginConfig"/;

/** Istio's own telemetry filters are Wasm modules by their type. */
const filterTypeOf = ({ root, type }: Patch): string =>
  ISTIO_TELEMETRY.test(JSON.stringify(root.message("patch").value("value") ?? ""))
    ? "telemetry"
    : type;

/** The key in TRANSLATORS. Undefined if the patch has no translation. */
function translationOf(patch: Patch): string | undefined {
  const { applyTo, isInsertion, operation } = patch;
  const type = filterTypeOf(patch);
  const addsFilter = applyTo === "HTTP_FILTER" && isInsertion;
  if (type === "telemetry") return undefined;
  if (isPlugin(patch) && (addsFilter || applyTo === "EXTENSION_CONFIG")) return "plugin";
  if (addsFilter) return TRANSLATORS.has(type) ? type : undefined;
  if (patch.changesRoutes) return "changed routes";
  if (applyTo === "CLUSTER" && isInsertion) return "added cluster";
  const hasSettings =
    ["CLUSTER", "LISTENER"].includes(applyTo) ||
    ["httpconnectionmanager", "tcpproxy"].includes(type);
  return operation === "MERGE" && hasSettings ? "changed settings" : undefined;
}

/** The effect of a lost patch or field. In doubt, it was a protection. */
const effectOf = (patch: Patch): Effect =>
  ["compressor", "added cluster"].includes(translationOf(patch) ?? "") ? "differs" : "opens";

/** Every document of the result passes validation. Throws a CommandFailure for a file that is not YAML. */
export async function translateEnvoyFilters(
  files: readonly InputFile[],
  checkScripts: Programs["checkScripts"],
  { namespace, stored }: { namespace?: string | undefined; stored?: Draft["stored"] } = {},
): Promise<{
  readonly documents: readonly object[];
  readonly losses: readonly Loss[];
  readonly patchCount: number;
}> {
  const draft = new Draft(stored);
  readInput(files, draft, namespace);
  const groups = Map.groupBy(draft.patches, translationOf);
  for (const [key, translators] of TRANSLATORS)
    for (const patch of groups.get(key) ?? []) translatePatch(patch, translators, draft);
  for (const patch of groups.get(undefined) ?? []) rejectPatch(patch, draft);
  for (const patch of draft.patches) if (patch.reportsFields) reportFields(patch, draft);
  addRemainingFilters(draft);
  reportImagesWithoutRegistry(draft);
  removeUnchanged(draft);
  for (const problem of await checkScripts(draft.resources)) reportScript(problem, draft);
  return {
    documents: [...(stored ? [] : draft.kubernetes), ...draft.resources],
    losses: inOrder(draft.losses),
    patchCount: draft.patches.length,
  };
}

/** Adds each EnvoyFilter that has patches which still run as plug-ins. */
function addRemainingFilters(draft: Draft): void {
  for (const [filter, patches] of Map.groupBy(draft.patches, (patch) => patch.filter)) {
    const replacements = patches.flatMap((patch) => patch.replacements);
    if (replacements.length === 0) continue;
    const failure = draft.attempt(() => draft.resources.push(withPatches(filter, replacements)));
    if (failure) draft.report(filter, ["opens", `left out: ${failure.message}`, failure.hint]);
  }
}

function reportScript(
  { severity, document: entry = "", path, reason }: Problem,
  draft: Draft,
): void {
  const loss = { entry, path, reason, hint: "change the script" };
  if (severity === "error") {
    draft.resources = draft.resources.filter((resource) => titleOf(resource) !== entry);
    draft.losses.push({ ...loss, effect: "opens", reason: `the resource is left out: ${reason}` });
  } else draft.losses.push({ ...loss, effect: "differs" });
}

const withPatches = (
  { document }: EnvoyFilter,
  configPatches: readonly Mapping[],
): ResourceDocument => validated({ ...document, spec: merged(document.spec, { configPatches }) });

function translatePatch(patch: Patch, translators: readonly Translator[], draft: Draft): void {
  const failure = draft.attempt(() => {
    for (const translate of translators) translate(patch, draft);
    if (patch.replacements.length > 0) withPatches(patch.filter, patch.replacements);
  });
  if (failure === undefined) return;
  patch.replacements.length = 0;
  patch.reportsFields = false;
  const field = failure.path.findLast((part) => typeof part === "string");
  draft.report(patch, [
    effectOf(patch),
    `left out: ${field ? `in ${field}, ` : ""}${failure.message}`,
    failure.hint,
  ]);
}

function rejectPatch(patch: Patch, draft: Draft): void {
  const { applyTo, operation, name, neighbour } = patch;
  const type = filterTypeOf(patch);
  const [effect, hint] =
    [`${applyTo}/${type}`, type, applyTo].map((key) => PATCH_EQUIVALENTS.get(key)).find(Boolean) ??
    UNKNOWN_PATCH;
  const title = [applyTo, operation, name || neighbour].join(" ").trim() || "the patch";
  patch.reportsFields = false;
  draft.report(patch, [effect, `left out: ${title} is not translated`, hint]);
}

function reportFields(patch: Patch, draft: Draft): void {
  for (const { severity, reason, path } of patch.root.findings)
    draft.report(
      patch,
      severity === "error"
        ? [effectOf(patch), reason, `correct it in the input, or ${CHECK}`]
        : ["unused", reason, NO_ACTION],
      path,
    );
  for (const path of patch.root.unread()) {
    const advice = adviceForField(patch, path);
    if (advice !== undefined) draft.report(patch, advice, path);
  }
}

function adviceForField(patch: Patch, path: SpecPath): Advice | undefined {
  const name = snakeCase(path.join("."));
  if (INTERNAL_FIELD.test(`${name}=`)) return undefined;
  const written = path
    .slice(patch.root.path.length)
    .reduce((value: unknown, part) => (value as Mapping | undefined)?.[part], patch.written);
  // Without its own `=`, a value cannot pass for another field.
  const text = `${name}=${JSON.stringify(written ?? null).replaceAll("=", "")}`;
  const known = FIELD_ADVICE.find(([pattern]) => pattern.test(text))?.[1];
  if (known !== undefined) return known;
  const field = snakeCase(String(path.at(-1)));
  const equivalent =
    patch.operation === "MERGE"
      ? (FIELD_EQUIVALENTS.get(field) ?? PATCH_EQUIVALENTS.get(shortType(field)))
      : undefined;
  const [effect = effectOf(patch), hint = CHECK] = equivalent ?? [];
  return [effect, "this field is not translated", hint];
}

const snakeCase = (name: string): string =>
  name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
