// Schema of the `meshctl server --sources` file, which lists the discovery sources. It is a file
// rather than a resource, because it names credentials on the server's disk and addresses that the
// server dials. docs/reference/sources.md describes the fields.
import * as z from "zod";
import { REGISTRY_SOURCE } from "#agent/api/operator/discovered.ts";
import {
  across,
  dnsLabel,
  duration,
  fields,
  list,
  nonEmpty,
  nonEmptyList,
} from "#agent/api/schema/schema-parts.ts";
import { isCgroupPath } from "#agent/contracts/hosts/cgroup-path.ts";
import { isConsulUrl } from "#agent/io/consul/access.ts";
import { parseYamlFile, readBounded } from "./yaml-file.ts";

const SOURCES_MAX = 32;
const KINDS = ["mesos", "nomad", "consul", "file"] as const;

export function isServerUrl(text: string): boolean {
  if (!URL.canParse(text)) return false;
  const { protocol, username, password, pathname, search, hash } = new URL(text);
  const isBare = `${username}${password}${search}${hash}` === "" && pathname === "/";
  return isBare && (protocol === "http:" || protocol === "https:");
}

const url = z.string().refine(isServerUrl, "must be http://HOST:PORT or https://HOST:PORT");
const path = z.string().startsWith("/", "must be an absolute path");
const cgroupRoot = z.string().refine(isCgroupPath, "must be a relative path such as `mesos`");
const tls = { caFile: path.optional(), certFile: path.optional(), keyFile: path.optional() };

interface Tls {
  readonly caFile?: string | undefined;
  readonly certFile?: string | undefined;
  readonly keyFile?: string | undefined;
  readonly address?: string;
  readonly addresses?: readonly string[];
}
const tlsFits = across<Tls>(({ caFile, certFile, keyFile, address = "", addresses }, report) => {
  if ((certFile === undefined) !== (keyFile === undefined))
    report("must have both certFile and keyFile, or neither");
  const isPlain = (addresses ?? [address]).some((one) => !one.startsWith("https:"));
  if (isPlain && (caFile ?? certFile) !== undefined)
    report("has caFile or certFile, so its addresses must begin with https://");
});

const serviceApps = fields({
  name: dnsLabel,
  principal: nonEmpty,
  apps: nonEmptyList(
    z
      .string()
      .regex(/^\/[a-z0-9./-]*\*?$/, "must be an id such as /shop/api, or a prefix such as /shop/*"),
  ),
});

const mesos = fields({
  addresses: nonEmptyList(url),
  credentialFile: path.optional(),
  principals: nonEmptyList(nonEmpty).optional(),
  services: nonEmptyList(serviceApps)
    .refine(
      (all) => new Set(all.map(({ name }) => name)).size === all.length,
      "must list each name once",
    )
    .optional(),
  cgroupRoot: cgroupRoot.optional(),
  ...tls,
}).check(tlsFits);

const nomad = fields({
  addresses: nonEmptyList(url),
  tokenFile: path.optional(),
  namespaces: nonEmptyList(
    z.string().regex(/^[a-zA-Z0-9-]{1,128}$/, "must be a namespace"),
  ).optional(),
  cgroupRoot: cgroupRoot.optional(),
  healthInterval: duration.optional(),
  ...tls,
}).check(tlsFits);

const consul = fields({
  address: z
    .string()
    .refine(isConsulUrl, "must be http://HOST:PORT, https://HOST:PORT or unix://PATH"),
  tokenFile: path.optional(),
  serverName: nonEmpty.optional(),
  ...tls,
}).check(
  tlsFits,
  across(({ address, serverName }, report) => {
    if (serverName !== undefined && !address.startsWith("https:"))
      report("needs an address that begins with https://", "serverName");
  }),
);

const source = fields(
  {
    name: dnsLabel,
    namespace: dnsLabel.optional(),
    mesos: mesos.optional(),
    nomad: nomad.optional(),
    consul: consul.optional(),
    file: fields({ path }).optional(),
  },
  { notYet: { kubernetes: "run `meshctl cluster connect`" } },
).check(
  across((given, report) => {
    if (KINDS.filter((kind) => given[kind] !== undefined).length !== 1)
      report(`must have exactly one of ${KINDS.join(", ")}`);
    if (given.name === REGISTRY_SOURCE)
      report("is reserved for the Consul of `--registry consul`: choose another", "name");
  }),
);

const sourcesFile = fields({
  sources: z.array(source).max(SOURCES_MAX),
  forget: list(dnsLabel).optional(),
}).check(
  across(({ sources, forget = [] }, report) => {
    sources.forEach(({ name }, i) => {
      if (sources.findIndex((other) => other.name === name) !== i)
        report("is used twice", "sources", i, "name");
      if (forget.includes(name)) report("is also under `forget`", "sources", i, "name");
    });
  }),
);

export type SourcesFile = z.infer<typeof sourcesFile>;
export type SourceConfig = z.infer<typeof source>;
export type MesosConfig = z.infer<typeof mesos>;
export type NomadConfig = z.infer<typeof nomad>;

/** Throws a SourceFailure that names the line of each mistake. */
export const readSourcesFile = (file: string): SourcesFile =>
  parseYamlFile(file, readBounded(file), sourcesFile);
