// Renders resources for the dashboard: YAML without secrets, and a sentence about their effect.
import { stringify } from "yaml";
import { canonicalJson, readAuthorizationPolicy } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isDryRun } from "#agent/api/schema/policy-values.ts";
import { summaryOf } from "#agent/api/summary.ts";
import { withoutSecrets, withoutUrlSecrets } from "#registry/model/redact.ts";

const EFFECT_CHARS_MAX = 300;

/** As `meshctl get -o yaml` prints it. */
export const yamlOf = (value: unknown): string =>
  stringify(value, { compat: "yaml-1.1", lineWidth: 0, aliasDuplicateObjects: false });

/** The fields that the author wrote. */
const written = ({ apiVersion, kind, metadata, spec }: ResourceDocument) => ({
  apiVersion,
  kind,
  metadata: { ...metadata, creationTimestamp: undefined },
  spec,
});

export function resourceText(document: ResourceDocument) {
  const redacted = withoutSecrets(written(document));
  const hasHiddenValues = canonicalJson(redacted) !== canonicalJson(written(document));
  return { yaml: yamlOf(redacted), hasHiddenValues };
}

/**
 * YAML with sorted fields, so that a diff shows only real differences. Redacted values that differ
 * from `earlier` are marked.
 */
export function comparableText(document?: ResourceDocument, earlier?: ResourceDocument): string {
  if (document === undefined) return "";
  return yamlOf(JSON.parse(canonicalJson(withoutSecrets(written(document), earlier))));
}

export function effectOf(document: ResourceDocument): string {
  const isPolicy = document.kind === "AuthorizationPolicy";
  const text = isPolicy ? authorizationEffect(document) : summaryOf(document);
  return withoutUrlSecrets(text.slice(0, EFFECT_CHARS_MAX * 10)).slice(0, EFFECT_CHARS_MAX);
}

/** `rules: []` and `rules: [{}]` look alike, and mean the opposite. */
function authorizationEffect(document: ResourceDocument): string {
  const { action = "ALLOW", rules = [], provider } = readAuthorizationPolicy(document);
  const verb = {
    ALLOW: "allows",
    DENY: "denies",
    AUDIT: "logs",
    CUSTOM: `asks ${provider?.name} about`,
  };
  const isForAll = rules.some(
    ({ from = [], to = [], when = [] }) => from.length + to.length + when.length === 0,
  );
  const some =
    rules.length === 1
      ? "calls that match its rule"
      : `calls that match one of ${rules.length} rules`;
  const calls = isForAll ? "every call" : rules.length === 0 ? "no call" : some;
  const others = action === "ALLOW" && !isForAll ? "; other calls need another ALLOW policy" : "";
  const prefix = isDryRun(document.metadata.annotations) ? "dry run, not enforced: " : "";
  return `${prefix}${verb[action]} ${calls}${others}`;
}
