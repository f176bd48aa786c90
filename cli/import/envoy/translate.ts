// Translates EnvoyFilters into our resources (docs/design/plugins.md). A translator reads the
// fields that it can express. Every field that stays unread is then reported, so none is lost
// silently.

import { RE2JS } from "re2js";
import { titleOf } from "#agent/api/resource.ts";
import type { Mapping, ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { type Advice, type Effect, inOrder, type Loss, NO_ACTION } from "#cli/import/losses.ts";
import type { Programs } from "#cli/options/programs.ts";
import { translateAddedRoute } from "./added-routes.ts";
import {
  CHECK,
  FIELD_ADVICE,
  FILTER_HINTS,
  INTERNAL_FIELD,
  POSSIBLE_PROTECTION,
} from "./advice.ts";
import { translateJwt, translateOauth2 } from "./authentication.ts";
import { translateExtAuthz, translateRbac } from "./authorization.ts";
import { translateBuffer, translateCompressor, translateLocalReplies } from "./bodies.ts";
import { withStaticClusters } from "./bootstrap.ts";
import { translateClusterSettings } from "./cluster-settings.ts";
import { translateExemption, translateExtAuthzChange } from "./custom-policies.ts";
import { Draft, merged, type Translator, validated } from "./draft.ts";
import { translateProcessorRoutes } from "./ext-proc.ts";
import { ignoredFieldAdvice, removeIgnoredPatches, snakeCase, writtenAt } from "./ignored.ts";
import { type InputFile, readInput } from "./input.ts";
import {
  translateConnectionManager,
  translateGrpcWeb,
  translateListener,
  translateListenerFilter,
  translateTcpProxy,
  translateTlsParameters,
} from "./listeners.ts";
import { type EnvoyFilter, type Patch, Untranslatable } from "./patch.ts";
import {
  isPlugin,
  reportImagesWithoutRegistry,
  translateAddedCluster,
  translatePlugin,
} from "./plugins.ts";
import { reportPreflights } from "./preflights.ts";
import { translateGlobalRateLimit, translateLocalRateLimit } from "./rate-limits.ts";
import { translateFault, translateRouteSettings } from "./routes.ts";
import { readListenerPort } from "./scope.ts";
import {
  translateHeaderMutation,
  translateHeaderToMetadata,
  translateRouteHeaders,
  translateSanitizing,
  translateServerName,
} from "./scripts.ts";
import { removeUnchanged } from "./stored.ts";
import { translateAccessLogs, translateStats, translateTracing } from "./telemetry.ts";

const note =
  (...advice: Advice): Translator =>
  (patch, draft) => {
    readListenerPort(patch);
    draft.report(patch, advice);
  };

/** By a patch's signature. Filters come before routes and clusters, because they read those too. */
const TRANSLATORS: readonly (readonly [signature: RegExp, ...Translator[]])[] = [
  [/ (?:ADD|MERGE|REPLACE) telemetry$/, translateStats],
  [/^(?:HTTP_FILTER ADD|EXTENSION_CONFIG \w+) plugin$/, translatePlugin],
  [/^HTTP_FILTER ADD localratelimit$/, translateLocalRateLimit, reportPreflights],
  [/^HTTP_FILTER ADD ratelimit$/, translateGlobalRateLimit, reportPreflights],
  [/^HTTP_FILTER ADD extauthz$/, translateExtAuthz, reportPreflights],
  [/^HTTP_FILTER (?:MERGE|REPLACE) extauthz$/, translateExtAuthzChange],
  [/^HTTP_FILTER ADD jwtauthn$/, translateJwt, reportPreflights],
  [/^HTTP_FILTER ADD oauth2$/, translateOauth2, reportPreflights],
  [/^(?:HTTP|NETWORK)_FILTER ADD rbac$/, translateRbac, reportPreflights],
  [/^HTTP_FILTER ADD (?:compressor|gzip)$/, translateCompressor],
  [/^HTTP_FILTER ADD buffer$/, translateBuffer],
  [/^HTTP_FILTER ADD headermutation$/, translateHeaderMutation],
  [/^HTTP_FILTER ADD fault$/, translateFault],
  [/^HTTP_FILTER ADD grpcweb$/, translateGrpcWeb],
  [/^HTTP_FILTER ADD headertometadata$/, translateHeaderToMetadata],
  [
    /^HTTP_FILTER ADD cors$/,
    note(
      "todo",
      "a route's corsPolicy needs no filter, and applies after authorization",
      "let your policies allow preflight requests",
    ),
  ],
  [/^HTTP_FILTER MERGE (?:jwtauthn|router)$/],
  [
    /^NETWORK_FILTER MERGE httpconnectionmanager$/,
    translateConnectionManager,
    translateAccessLogs,
    translateLocalReplies,
    translateServerName,
    translateSanitizing,
    translateTracing,
  ],
  [/^NETWORK_FILTER MERGE tcpproxy$/, translateTcpProxy],
  [/^FILTER_CHAIN MERGE /, translateTlsParameters],
  [/^LISTENER MERGE /, translateListener],
  [/^LISTENER_FILTER ADD /, translateListenerFilter],
  [
    /^(?:HTTP_ROUTE|VIRTUAL_HOST|ROUTE_CONFIGURATION) MERGE /,
    translateExemption,
    translateProcessorRoutes,
    translateRouteHeaders,
    translateRouteSettings,
  ],
  [/^HTTP_ROUTE ADD /, translateAddedRoute],
  [/^CLUSTER MERGE /, translateClusterSettings],
  [/^CLUSTER ADD /, translateAddedCluster],
  [/^/, rejectPatch],
];

const CHECK_VERSION = "check that the newest variant is the one in use";
const ISTIO_TELEMETRY =
  /"(?:envoy\.wasm|istio)\.(?:stats|metadata_exchange|attributegen)"|\/stats\.PluginConfig"/;

function signatureOf(patch: Patch): string {
  const isTelemetry =
    ISTIO_TELEMETRY.test(JSON.stringify(patch.root.message("patch").value("value") ?? "")) &&
    patch.applyTo !== "LISTENER";
  const type = isPlugin(patch) && patch.applyTo !== "NETWORK_FILTER" ? "plugin" : patch.type;
  return `${patch.applyTo} ${patch.isInsertion ? "ADD" : patch.operation} ${isTelemetry ? "telemetry" : type}`;
}

const effectOf = (patch: Patch): Effect =>
  POSSIBLE_PROTECTION.test(signatureOf(patch)) ||
  /plugin|wasm|auth|rbac|limit|buffer|extproc|csrf/.test(signatureOf(patch))
    ? "opens"
    : "differs";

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
  const patchCount = draft.patches.length;
  removeIgnoredPatches(draft);
  draft.patches = draft.patches.flatMap(withStaticClusters);
  selectVersions(draft);
  const rows = Map.groupBy(draft.patches, (patch) =>
    TRANSLATORS.find(([pattern]) => pattern.test(signatureOf(patch))),
  );
  for (const row of TRANSLATORS) {
    const [, ...translators] = row;
    for (const patch of rows.get(row) ?? []) translatePatch(patch, translators, draft);
  }
  for (const patch of draft.patches) if (patch.reportsFields) reportFields(patch, draft);
  for (const [filter, patches] of Map.groupBy(draft.patches, (patch) => patch.filter)) {
    const replacements = patches.flatMap((patch) => patch.replacements);
    if (replacements.length === 0) continue;
    const failure = draft.attempt(() => draft.resources.push(withPatches(filter, replacements)));
    if (failure) draft.report(filter, ["opens", `left out: ${failure.message}`, failure.hint]);
  }
  reportImagesWithoutRegistry(draft);
  removeUnchanged(draft);
  for (const problem of await checkScripts(draft.resources)) reportScript(problem, draft);
  return {
    documents: [...(stored ? [] : draft.kubernetes), ...draft.resources],
    losses: inOrder(draft.losses),
    patchCount,
  };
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
    if (patch.reportsFields && patch.match.message("proxy").has("proxy_version"))
      draft.report(patch, ["todo", "it applies regardless of proxyVersion", CHECK_VERSION]);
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

function rejectPatch(patch: Patch): never {
  const title = [patch.applyTo, patch.operation, patch.name || patch.neighbour].join(" ").trim();
  const hint = FILTER_HINTS.find(([pattern]) => pattern.test(signatureOf(patch)))?.[1];
  throw new Untranslatable(`${title || "the patch"} has no equivalent`, hint ?? CHECK);
}

/** Of the variants of a patch for several versions of Istio, keeps those for the newest. */
function selectVersions(draft: Draft): void {
  const versions = Array.from({ length: 40 * 32 }, (_, i) => `1.${Math.floor(i / 32)}.${i % 32}`);
  const variants = draft.patches.flatMap((patch) => {
    const proxy = patch.match.message("proxy");
    const source = proxy.text("proxy_version");
    try {
      return source ? { patch, regex: RE2JS.compile(source) } : [];
    } catch {
      return proxy.reject("proxy_version", "is not a regular expression") ?? [];
    }
  });
  const groups = Map.groupBy(variants, ({ patch }) =>
    JSON.stringify([
      signatureOf(patch),
      patch.context,
      patch.filter.namespace,
      patch.filter.labels,
      patch.filter.targetRefs,
    ]),
  );
  for (const group of groups.values()) {
    const newest = versions.findLast((version) =>
      group.some(({ regex }) => regex.matcher(version).find()),
    );
    for (const { patch, regex } of group) {
      if (newest === undefined || regex.matcher(newest).find()) continue;
      draft.patches = draft.patches.filter((other) => other !== patch);
      draft.report(patch, [
        "todo",
        "it is left out, because the input has a variant for a newer Istio",
        CHECK_VERSION,
      ]);
    }
  }
}

function reportFields(patch: Patch, draft: Draft): void {
  for (const { severity, reason, path } of patch.root.findings)
    draft.report(
      patch,
      severity === "error"
        ? (ignoredFieldAdvice(patch, path) ?? [
            effectOf(patch),
            reason,
            `correct it in the input, or ${CHECK}`,
          ])
        : ["unused", reason, NO_ACTION],
      path,
    );
  for (const path of patch.root.unread()) {
    const name = snakeCase(path.join("."));
    if (INTERNAL_FIELD.test(`${name}=`)) continue;
    // Without its own `=`, a value cannot pass for another field.
    const value = JSON.stringify(writtenAt(patch, path) ?? null).replaceAll("=", "");
    const advice =
      ignoredFieldAdvice(patch, path) ??
      FIELD_ADVICE.find(([pattern]) => pattern.test(`${name}=${value}`))?.[1];
    draft.report(patch, advice ?? [effectOf(patch), "this field has no equivalent", CHECK], path);
  }
}
