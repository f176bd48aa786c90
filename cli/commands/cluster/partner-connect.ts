// Implements `meshctl cluster partner connect`: verifies the partner's root, and stores a TrustDomain.

import { type Command, Option } from "commander";
import type { TrustDomainSpec } from "#agent/api/ironmesh/trust-domain.ts";
import { typeOf } from "#agent/api/kinds.ts";
import { readTrustDomain } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { usableRoot } from "#agent/io/partner-chain.ts";
import { rootOf, splitAnchors } from "#agent/io/trust-anchor.ts";
import { uriIn } from "#agent/pki/pem.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import { readInput } from "#cli/base/input-files.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { type Change, runChange } from "#cli/change/change-flow.ts";
import { withChangeOptions } from "#cli/change/change-options.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  type OptionsOf,
} from "#cli/client/command-context.ts";
import type { ServerClient } from "#cli/client/server-client.ts";
import { dialServer, fetchRoot, parseServerUrl } from "#cli/client/server-connection.ts";
import { examples } from "#cli/help/help.ts";
import { collectNames } from "./connect.ts";
import { connectLine } from "./partners.ts";

const defineConnect = (partner: Command) =>
  withChangeOptions(partner.command("connect"))
    .summary("make a mesh or a trust domain a partner, and export services to it")
    .description(
      "Stores a TrustDomain, whose bundle and services all config servers then follow. The partner runs the same command for this mesh. A second run changes only the settings that its options name.",
    )
    .argument("<name>", "partner's trust domain in policies; for another mesh, any name")
    .option("--server <urls>", "other mesh's config servers, separated by commas", collectNames)
    .option("--ca-sha256 <hash>", "with --server: the hash that `partner list` prints there")
    .addOption(
      new Option(
        "--bundle-endpoint <url>",
        "bundle endpoint (SPIFFE) of a partner that is no mesh, such as SPIRE",
      ).conflicts(["server", "caSha256"]),
    )
    .option("--spiffe-id <id>", "identity of that endpoint, unless it has a web certificate")
    .option("--bundle-file <file>", "with --spiffe-id: the current bundle, as JSON or PEM")
    .option("--export <services>", "export these, as NAME.NAMESPACE with commas", collectNames)
    .option("--unexport <services>", "stop exporting these", collectNames);
type ConnectOptions = OptionsOf<typeof defineConnect>;

export const addPartnerConnect: AddCommand = (partner, cli) => {
  const command = defineConnect(partner).action((name, options) => connect(cli, name, options));
  examples(
    command,
    "meshctl cluster partner connect acme --server https://mesh.acme.example:15010 --ca-sha256 5e0f...",
    "meshctl cluster partner connect acme --export billing.shop",
    "meshctl cluster partner connect acme.example --bundle-endpoint https://spire.acme.example:8443 --spiffe-id spiffe://acme.example/spire/server --bundle-file acme.json",
  );
};

async function connect(cli: CommandContext, name: string, options: ConnectOptions): Promise<void> {
  const { terminal } = cli;
  const client = clientOf(cli, options);
  const query = { kind: "TrustDomain", namespace: ROOT_NAMESPACE, name };
  const [stored] = (await client.v1.resources.$get({ query })).resources;
  const { exports: before = [], ...old } = stored ? readTrustDomain(stored) : {};
  const trust = (await trustOf(terminal, client, options)) ?? (stored && old);
  if (trust === undefined)
    throw usage(`${name} is no partner yet`, "give --server and --ca-sha256, or --bundle-endpoint");
  const { export: added = [], unexport: removed = [] } = options;
  const unknown = removed.find((service) => !before.includes(service));
  if (unknown !== undefined) terminal.err(`warning: ${unknown} was not exported to ${name}`);
  const exports = [...new Set([...before, ...added])].filter((one) => !removed.includes(one));
  const document = {
    ...typeOf("TrustDomain"),
    metadata: { ...stored?.metadata, name, namespace: ROOT_NAMESPACE },
    spec: { ...trust, ...(exports.length > 0 && { exports }) },
  };
  const change: Change = {
    send: (query) => client.v1.apply.$post({ json: { documents: [document] }, query }),
  };
  await runChange(terminal, client, change, options);
  if (!options.dryRun) await report(terminal, client, name);
}

/** Undefined: the options name no partner, so the stored one stays. */
async function trustOf(
  terminal: Terminal,
  client: ServerClient,
  { server, caSha256, bundleEndpoint: url, spiffeId, bundleFile }: ConnectOptions,
): Promise<TrustDomainSpec | undefined> {
  if (!server !== !caSha256) throw usage("--server and --ca-sha256 need each other");
  if (!spiffeId !== !bundleFile || (spiffeId && !url))
    throw usage("--spiffe-id and --bundle-file need each other, and --bundle-endpoint");
  if (server && caSha256) {
    if (caSha256.toLowerCase() === (await client.v1.federation.$get()).caSha256)
      throw usage(
        "that is this mesh's own hash",
        "run `meshctl cluster partner list` at the partner",
      );
    return meshAt(server.map(parseServerUrl), caSha256.toLowerCase());
  }
  if (!spiffeId || !bundleFile) return url ? { bundleEndpoint: { url } } : undefined;
  const roots = await rootsIn(await readInput(bundleFile, terminal), bundleFile);
  return { bundleEndpoint: { url: url ?? "", spiffeId }, roots };
}

/** The hash pins the root, under which the server then proves its trust domain. */
async function meshAt(urls: readonly URL[], caSha256: string): Promise<TrustDomainSpec> {
  const found = await Promise.any(
    urls.map(async (url) => {
      const anchor = await fetchRoot(url, caSha256);
      const socket = await dialServer(url, anchor, { mayUseProxy: true });
      const identity = uriIn(socket.getPeerCertificate().subjectaltname ?? "");
      socket.destroy();
      return { trustDomain: identity?.split("/")[2], roots: [rootOf(anchor)] };
    }),
  ).catch(({ errors }: AggregateError) => Promise.reject(errors[0]));
  return { servers: urls.map(({ origin }) => origin), ...found };
}

/** SPIRE prints a bundle in either format. */
async function rootsIn(text: string, file: string): Promise<string[]> {
  const { readSpiffeBundle } = await import("#agent/pki/spiffe-bundle.ts");
  const hint = "save it again with `spire-server bundle show`";
  if (text.includes("-----BEGIN CERTIFICATE-----")) {
    const blocks = splitAnchors(text.slice(text.indexOf("-----BEGIN CERTIFICATE-----")));
    const roots = blocks.flatMap((pem) => usableRoot(pem) ?? []);
    if (roots.length === blocks.length) return roots;
    throw new CommandFailure(
      `${file} has a root that is no CA, or that has name constraints`,
      hint,
    );
  }
  const bundle = readSpiffeBundle(text);
  if (bundle.ok && bundle.value.roots.length > 0) return [...bundle.value.roots];
  throw new CommandFailure(`${file} ${bundle.ok ? "has no root" : bundle.error}`, hint);
}

async function report(terminal: Terminal, client: ServerClient, name: string): Promise<void> {
  const federation = await client.v1.federation.refresh.$post();
  const partner = federation.partners.find((one) => one.name === name);
  for (const note of partner?.notes ?? []) terminal.err(`warning: ${note}`);
  if (partner?.state === "connected")
    terminal.err(`${name} is connected; imported services: ${partner.imports.length}`);
  else if (partner?.state === "waiting")
    terminal.err([
      `${name} is trusted, but lists no services yet: ${partner.problem}`,
      `next: at the partner, run \`${connectLine(federation)}\``,
    ]);
  else
    throw new CommandFailure(
      `${name} is stored, but the config server cannot fetch its bundle: ${partner?.problem ?? "the change is still pending"}`,
      "let all config servers reach it; they keep trying, and `meshctl cluster partner list` shows the result",
    );
}
