// Formats the output of `meshctl resource import`: the resources as YAML, and the settings that could
// not be translated, each with its remedy.
import { safeText } from "#cli/base/safe-text.ts";
import { toYaml } from "#cli/output/yaml-package.ts";
import type { Loss } from "./losses.ts";
import type { ExpectedService, Imported } from "./translate.ts";

/** Two lines: the loss, and the remedy. */
export function lossLines({ effect, location, entry, path, reason, hint }: Loss): string[] {
  const where = [location, entry, path].filter(Boolean).join(": ");
  return [`${effect.padEnd(8)} ${where}: ${reason}`, `${" ".repeat(8)} next: ${hint}`];
}

/** Comments at the top list the expected Workloads and the losses, so that a review of the file shows them. */
export function yamlOf({ resources, losses, services }: Imported, defaultVerdict: string): string {
  const head = [
    `Written by \`meshctl resource import consul\`. Consul's default policy for intentions: ${defaultVerdict}.`,
    ...(services.length === 0 ? [] : ["", "These resources expect Workloads with:"]),
    ...services.map(serviceLine),
  ];
  return commentedYaml(head, resources, losses);
}

export function commentedYaml(
  comments: readonly string[],
  resources: readonly object[],
  losses: readonly Loss[],
): string {
  const head = [
    ...comments,
    ...(losses.length === 0 ? [] : ["", "Not translated:"]),
    ...losses.flatMap(lossLines),
  ].map((line) => `# ${line}`.trimEnd());
  const documents = resources.map((one) => toYaml(one).trimEnd());
  return [safeText(head), ...documents].join("\n---\n");
}

function serviceLine({ name, protocol, needsLabel }: ExpectedService): string {
  const facts = [
    `service account ${name}`,
    ...(protocol === undefined ? [] : [`protocol ${protocol}`]),
    ...(needsLabel ? [`label app: ${name}`] : []),
  ];
  return `  ${name}: ${facts.join(", ")}`;
}
