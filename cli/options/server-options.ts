// Parses the options of `meshctl server`, from the command line or an options file.
import { Command, InvalidArgumentError, Option } from "commander";
import { durationMs, parseDuration } from "#agent/api/schema/duration.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { Environment } from "#agent/io/consul/access.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import { argsOfConfigFile } from "./config-file.ts";
import { type ConsulOptions, consulOf, withConsulLines } from "./consul-options.ts";
import type { Programs, ServerOptions } from "./programs.ts";

export const SERVER_STATE_DIR = "/var/lib/ironmesh/server";

/** Must match registry/ca/issuer.ts. */
const LIFETIME_SECONDS = { min: 10, max: 86_400 };

interface Given
  extends ConsulOptions,
    Omit<ServerOptions, "consul" | "isNewEpoch" | "certificateLifetimeMs" | "returnGraceMs"> {
  readonly newEpoch?: true;
  readonly certificateLifetime?: number;
  readonly returnGrace?: string;
}

interface Parsed extends Given {
  readonly config?: string;
  readonly checkConfig?: string;
}

/**
 * Parses and validates the server's options. The start, `--check-config`, `install` and `migrate` all use it.
 * Invalid options exit with code 2, so systemd does not restart the server.
 * An unusable token or TLS file for Consul exits with code 1, because a tool may be writing it.
 */
export async function serverOptionsOf(
  command: Command,
  programs: Programs,
  env: Environment,
): Promise<ServerOptions> {
  const options = mergeOptions(command, env);
  await programs.checkServer(options).catch(async (cause: Error & { readonly hint?: string }) => {
    const { ConsulFailure } = await import("#agent/io/consul/failure.ts");
    if (cause instanceof ConsulFailure || "syscall" in cause)
      throw new CommandFailure(cause.message, cause.hint);
    throw usage(cause.message, cause.hint);
  });
  return options;
}

/** The command line overrides the configuration file, which overrides the environment. */
function mergeOptions(command: Command, env: Environment): ServerOptions {
  const { checkConfig, config = checkConfig, ...given } = command.opts<Parsed>();
  const fromFile = config === undefined ? {} : optionsIn(config);
  const isDefault = (name: string): boolean => command.getOptionValueSource(name) === "default";
  const typed = Object.entries(given).filter(([name]) => !(isDefault(name) && name in fromFile));
  const { newEpoch, certificateLifetime, returnGrace, ...options }: Given = {
    ...given,
    ...fromFile,
    ...Object.fromEntries(typed),
  };
  const consul = consulOf(options, env);
  return {
    ...options,
    consul,
    optionLines: withConsulLines(
      linesOf(command, { ...options, certificateLifetime, returnGrace }),
      consul,
    ),
    isNewEpoch: newEpoch === true,
    ...(certificateLifetime === undefined
      ? {}
      : { certificateLifetimeMs: 1_000 * certificateLifetime }),
    ...(returnGrace === undefined ? {} : { returnGraceMs: durationMs(returnGrace) }),
  };
}

/** The options given on the command line, as lines of an options file. */
export const typedLines = (command: Command): readonly string[] =>
  command.options.flatMap((option) => {
    const name = option.attributeName();
    if (command.getOptionValueSource(name) !== "cli") return [];
    const values: readonly unknown[] = [command.getOptionValue(name)].flat();
    return values.map((value) => (value === true ? option.name() : `${option.name()} ${value}`));
  });

/** The values that differ from their defaults, as lines of an options file. */
const linesOf = (command: Command, values: Readonly<Record<string, unknown>>): readonly string[] =>
  command.options.flatMap((option) =>
    [values[option.attributeName()] ?? []]
      .flat()
      .filter((value) => value !== option.defaultValue)
      .map((value) => `${option.name()} ${value}`),
  );

/** The options in a file, without defaults. */
function optionsIn(path: string): Partial<Given> {
  const args = argsOfConfigFile(path);
  const parser = addServerOptions(new Command())
    .exitOverride()
    .configureOutput({ writeErr() {} });
  try {
    parser.parse(args, { from: "user" });
  } catch (error) {
    const reason = messageOf(error).replace(/^error: /, "");
    throw usage(`${path}: ${reason}`, "`meshctl server --help` lists the options");
  }
  const given = Object.entries(parser.opts<Given>());
  return Object.fromEntries(
    given.filter(([name]) => parser.getOptionValueSource(name) === "cli"),
  ) as Partial<Given>;
}

export const addServerOptions = (command: Command): Command =>
  command
    .option(
      "--state-dir <dir>",
      "directory for the database, the CA and the first operator token; back it up",
      SERVER_STATE_DIR,
    )
    .option("--listen <address:port>", "listen address (default: all addresses, port 15010)")
    .option<readonly string[]>(
      "--advertise <name>",
      "name or address at which hosts reach the server, with an optional :PORT; repeatable (default: this machine's addresses)",
      (text, before = []) => [...before, withoutScheme(text)],
    )
    .option(
      "--trust-domain <name>",
      "trust domain of all SPIFFE identities; fixed at the first start (default: mesh.local)",
    )
    .addOption(
      new Option(
        "--outbound-policy <policy>",
        "policy for traffic to unknown destinations, on agents with --mode all",
      ).choices(["allow_any", "registry_only"]),
    )
    .option(
      "--plugin-dir <dir>",
      "directory for the Wasm modules of file:// URLs, and for pull secrets (default: none)",
    )
    .option(
      "--new-epoch",
      "continue with a store that was restored by other tools; `meshctl server review` comes next",
    )
    .addOption(
      new Option(
        "--certificate-lifetime <seconds>",
        "lifetime of all certificates in seconds, from 10; meant for tests (default: one day)",
      ).argParser(parseLifetime),
    )
    .addOption(
      new Option(
        "--return-grace <duration>",
        "time after its certificate expires in which a host may still renew it; 0s disables this (default: 168h)",
      ).argParser(checkGrace),
    )
    .addOption(
      new Option("--registry <store>", "store for the mesh's state")
        .choices(["embedded", "consul"])
        .default("embedded"),
    )
    .option(
      "--consul-address <url>",
      "with --registry consul: URL of Consul's HTTP API (default: CONSUL_HTTP_ADDR, or http://127.0.0.1:8500)",
    )
    .option(
      "--consul-token-file <file>",
      "file with Consul's ACL token; only its owner may have access (default: CONSUL_HTTP_TOKEN_FILE or CONSUL_HTTP_TOKEN)",
    )
    .option(
      "--consul-ca-file <file>",
      "file or directory with the PEM CA certificates that verify Consul (default: CONSUL_CACERT or CONSUL_CAPATH)",
    )
    .option(
      "--consul-cert-file <file>",
      "file with the PEM client certificate for Consul (default: CONSUL_CLIENT_CERT)",
    )
    .option(
      "--consul-key-file <file>",
      "file with the PEM key of that certificate (default: CONSUL_CLIENT_KEY)",
    )
    .option(
      "--consul-tls-server-name <name>",
      "name in Consul's certificate (default: CONSUL_TLS_SERVER_NAME, or the address's host)",
    )
    .option(
      "--vault-address <url>",
      "address of the Vault that signs and renews the intermediate CA",
    )
    .option(
      "--vault-ca-file <file>",
      "file with the PEM CA certificates that verify Vault's HTTPS certificate (default: the system's)",
    )
    .option("--vault-namespace <path>", "namespace in Vault Enterprise")
    .option("--vault-pki-mount <path>", "mount of Vault's PKI secrets engine (default: pki)")
    .option("--vault-ttl <duration>", "lifetime to request for the intermediate CA (default: 720h)")
    .option("--vault-token-file <file>", "file with a Vault token")
    .option("--vault-role-id <id>", "role ID for AppRole, instead of a token")
    .option("--vault-secret-id-file <file>", "file with the AppRole secret ID")
    .option("--vault-approle-mount <path>", "mount of the AppRole auth method (default: approle)")
    .option(
      "--sources <file>",
      "file that lists service discovery sources, in YAML; see /usr/share/doc/ironmesh/docs/tasks/platforms.md",
    )
    .addOption(
      new Option("--log-level <level>", "log level")
        .choices(["error", "warn", "info", "debug"])
        .default("info"),
    );

/** Users paste URLs, but the server advertises HOST:PORT. */
const withoutScheme = (text: string): string => text.replace(/^https:\/\//, "").replace(/\/$/, "");

function checkGrace(text: string): string {
  const parsed = parseDuration(text);
  if (!parsed.ok) throw new InvalidArgumentError(`It ${parsed.error}.`);
  return text;
}

function parseLifetime(text: string): number {
  const { min, max } = LIFETIME_SECONDS;
  const seconds = Number(text);
  if (!/^[0-9]+$/.test(text) || seconds < min || seconds > max)
    throw new InvalidArgumentError(`Expected whole seconds from ${min} to ${max}.`);
  return seconds;
}
