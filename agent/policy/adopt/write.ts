// Writes a proposal as YAML resources, with the observed evidence in comments.
import type {
  ObservationPeriod,
  Proposal,
  ProposedPort,
  ProposedWorkload,
} from "#agent/api/operator/proposal.ts";
import { separatedText } from "./accounts.ts";

/** Quotes a YAML scalar unless it is a plain word. */
const text = (value: string): string =>
  /^[a-z][a-z0-9.-]*$/i.test(value) && !/^(true|false|null|yes|no|on|off)$/i.test(value)
    ? value
    : JSON.stringify(value);
const flow = (values: readonly string[]): string => `[${values.map(text).join(", ")}]`;
const comment = (line: string): string => `# ${line.replaceAll(/[\p{C}\p{Zl}\p{Zp}]/gu, "?")}`;

export function writeProposal(
  { workloads, excluded, separated }: Proposal,
  observations: readonly ObservationPeriod[],
  warnings: readonly string[] = [],
): string {
  const head = [
    ...warnings.map((line) => `WARNING: ${line}.`),
    ...observations.flatMap((seen) =>
      (seen.warnings ?? []).map((line) => `WARNING: on ${seen.host}, ${line}.`),
    ),
    ...observations.map(({ host, from, until }) => `Seen on ${host} from ${from} to ${until}.`),
    "Connections outside this period are missing and would be denied: observe for long enough to include your rarest job.",
    ...separated.map((one) => `${separatedText(one)}.`),
    ...(workloads.length === 0
      ? []
      : [
          "",
          "`meshctl adopt --apply` makes these grants. Before a plain `meshctl apply`, make them yourself:",
        ]),
    ...grantsOf(workloads).map((line) => `  ${line}`),
    ...(excluded.length === 0 ? [] : ["", "Excluded and unchanged:"]),
    ...excluded.map(({ host, listener, reason }) => `  ${host}: ${listener}: ${reason}`),
  ];
  const documents = workloads.flatMap((one) => [workloadText(one), ...policyText(one)]);
  return [head.map((line) => comment(line).trimEnd()).join("\n"), ...documents].join("\n---\n");
}

function grantsOf(workloads: readonly ProposedWorkload[]): readonly string[] {
  const accounts = new Map<string, Set<string>>();
  for (const { hosts, account } of workloads)
    for (const host of hosts) accounts.set(host, (accounts.get(host) ?? new Set()).add(account));
  return [...accounts].map(
    ([host, hostAccounts]) =>
      `meshctl host grant add ${host} ${[...hostAccounts].map((one) => `default/${one}`).join(" ")}`,
  );
}

function workloadText({
  name,
  account,
  hosts,
  process: owner,
  services,
}: ProposedWorkload): string {
  const [field, value] = Object.entries(owner)[0] ?? [];
  const evidence =
    services.length === 0
      ? "client only: the policies list its connections"
      : "it serves the ports below";
  return [
    "apiVersion: ironmesh.dev/v1",
    "kind: Workload",
    `metadata: { name: ${text(name)}, labels: { app: ${text(name)} } }`,
    "spec:",
    `  hosts: ${flow(hosts)}`,
    `  serviceAccount: ${text(account)}`,
    `  process: { ${field}: ${typeof value === "string" ? text(value) : value} } ${comment(evidence)}`,
    ...(field === "user" && value === "root"
      ? [`  ${comment("every program that root runs on these hosts")}`]
      : []),
    ...(services.length === 0 ? [] : ["  services:"]),
    ...services.flatMap(({ name: service, reason, isHeadless, ports }) => [
      `    - name: ${text(service)} ${comment(reason)}`,
      ...(isHeadless
        ? [`      headless: true ${comment("its instances connect to each other")}`]
        : []),
      "      ports:",
      ...ports.map(portText),
    ]),
  ].join("\n");
}

const portText = ({ port, appProtocol, reason, program }: ProposedPort): string =>
  `        - { port: ${port}${appProtocol === undefined ? "" : `, protocol: ${appProtocol}`} } ${comment(`${program}: ${reason}`)}`;

/** A workload without services cannot be called, so it needs no policy. */
function policyText({ name, services }: ProposedWorkload): readonly string[] {
  if (services.length === 0) return [];
  const rules = services.flatMap(({ ports }) => ports).flatMap(ruleText);
  return [
    [
      "apiVersion: security.istio.io/v1",
      "kind: AuthorizationPolicy",
      `metadata: { name: ${text(name)} }`,
      "spec:",
      `  selector: { matchLabels: { app: ${text(name)} } }`,
      "  rules:",
      ...rules,
    ].join("\n"),
  ];
}

function ruleText({ port, protocol, callers, isOpen }: ProposedPort): readonly string[] {
  const unit = protocol === "udp" ? "datagram" : "call";
  const to = `to: [{ operation: { ports: ["${port}"] } }]`;
  if (isOpen)
    return [
      `    ${comment(`${callers.length} clients, too many to list or from the internet: open to all`)}`,
      `    - ${to}`,
    ];
  const accounts = callers.flatMap(({ account }) => account ?? []);
  const addresses = callers.flatMap(({ address }) => address ?? []);
  return [
    ...callers.map(
      ({ description, count }) =>
        `    ${comment(`${count} ${unit}${count === 1 ? "" : "s"} by ${description}`)}`,
    ),
    `    - ${to}`,
    "      from:",
    ...(accounts.length === 0
      ? []
      : [`        - { source: { serviceAccounts: ${flow([...new Set(accounts)])} } }`]),
    ...(addresses.length === 0
      ? []
      : [`        - { source: { ipBlocks: ${flow([...new Set(addresses)])} } }`]),
  ];
}
