// The options of `meshctl join` for a join by a rule, without a token.

import { resolve } from "node:path";
import { type Command, Option } from "commander";
import {
  type AttestationOptions,
  JOIN_METHODS,
  type JoinMethod,
} from "#agent/api/session/attestation.ts";
import { isUrlList, SERVERS_MAX } from "#agent/api/session/server-list.ts";
import { usage } from "#cli/base/failure.ts";
import { collect, type OptionsOf } from "#cli/client/command-context.ts";

export const withAttestationOptions = (command: Command) =>
  command
    .option(
      "--server <url>",
      "join by a rule of this config server, without a token; repeatable",
      collect,
    )
    .option("--ca-sha256 <hash>", "with --server: SHA-256 of the mesh's CA")
    .addOption(
      new Option(
        "--method <method>",
        "with --server: the kind of evidence (default: each for which the mesh has a rule)",
      ).choices(JOIN_METHODS),
    )
    .option("--rule <name>", "with --server: the rule to use, if several admit this machine")
    .option(
      "--certificate <file>",
      "with --server: the machine's X.509 chain in PEM, or its SSH host certificate, named *-cert.pub",
    )
    .option(
      "--key <file>",
      "key of --certificate (default: the same file, or its name without -cert.pub)",
    )
    .option(
      "--id-token-command <command>",
      "with --server: shell command that prints an OIDC token for the audience $IRONMESH_AUDIENCE",
    )
    .addOption(
      new Option(
        "--id-token-file <file>",
        "with --server: file in which to await an OIDC token for the audience in FILE.audience",
      ).conflicts("idTokenCommand"),
    );

/** Undefined: the host joins with a token. Paths become absolute, because a unit may use them. */
export function attestationOf(
  given: OptionsOf<typeof withAttestationOptions>,
  token: string | undefined,
): AttestationOptions | undefined {
  const { server: servers, caSha256, rule, idTokenCommand } = given;
  const [certificate, key, idTokenFile] = [given.certificate, given.key, given.idTokenFile].map(
    (path) => path && resolve(path),
  );
  const sources = { rule, certificate, key, idTokenCommand, idTokenFile };
  if (servers === undefined) {
    if ([caSha256, given.method, ...Object.values(sources)].every((one) => one === undefined))
      return undefined;
    throw usage("a join without a token needs --server", "add --server https://SERVER:15010");
  }
  if (token !== undefined)
    throw usage("a join with --server takes no token", "leave out one of them");
  if (!isUrlList(servers))
    throw usage(`--server must be an https URL, and is allowed ${SERVERS_MAX} times`);
  if (caSha256 === undefined || !/^[0-9a-f]{64}$/i.test(caSha256))
    throw usage(
      "--server needs --ca-sha256 with 64 hex digits",
      "`meshctl host rule set` prints it",
    );
  if (key !== undefined && certificate === undefined) throw usage("--key needs --certificate");
  return { servers, caSha256: caSha256.toLowerCase(), method: methodOf(given), ...sources };
}

function methodOf(given: OptionsOf<typeof withAttestationOptions>): JoinMethod | undefined {
  const { method, certificate, idTokenCommand, idTokenFile } = given;
  const methods = new Set<JoinMethod>(method && [method]);
  if ((idTokenCommand ?? idTokenFile) !== undefined) methods.add("oidc");
  if (certificate !== undefined)
    methods.add(method === "ssh" || certificate.endsWith("-cert.pub") ? "ssh" : "x509");
  if (methods.size <= 1) return [...methods][0];
  throw usage(
    `the options are for different methods: ${[...methods].join(", ")}`,
    "keep those of one",
  );
}

/** The inverse of attestationOf(). */
export const argumentsOf = ({ servers, ...rest }: AttestationOptions): string[] => [
  ...servers.map((url) => `--server=${url}`),
  ...Object.entries(rest).flatMap(([name, value]) =>
    value === undefined ? [] : `--${name.replace(/[A-Z]/g, "-$&").toLowerCase()}=${value}`,
  ),
];
