// The options of `meshctl server` for Consul. Consul's environment variables give their defaults.
import type { OptionValues } from "#agent/api/options/option-table.ts";
import type { STORE_OPTIONS } from "#agent/api/options/server-options.ts";
import { messageOf } from "#agent/base/errors.ts";
import {
  CONSUL_OPTIONS,
  type ConsulAccess,
  consulAccessOf,
  type Environment,
  type SettingNames,
} from "#agent/io/consul/access.ts";
import { usage } from "#cli/base/failure.ts";

type ConsulOptions = Partial<OptionValues<typeof STORE_OPTIONS>>;

/** Undefined for the embedded store, which ignores the environment. Throws a usage error. */
export function consulOf(options: ConsulOptions, env: Environment): ConsulAccess | undefined {
  const given = {
    url: options.consulAddress,
    tokenFile: options.consulTokenFile,
    caFile: options.consulCaFile,
    certFile: options.consulCertFile,
    keyFile: options.consulKeyFile,
    serverName: options.consulTlsServerName,
  };
  if (options.registry !== "consul") {
    if (Object.values(given).every((value) => value === undefined)) return undefined;
    throw usage("--consul-* options need --registry consul", "add it, or leave them out");
  }
  for (const name of ["CONSUL_NAMESPACE", "CONSUL_PARTITION"])
    if ((env[name] || "default") !== "default")
      throw usage(`the config server does not support ${name} of Consul Enterprise`, "unset it");
  try {
    return consulAccessOf(env, given);
  } catch (cause) {
    throw usage(messageOf(cause));
  }
}

/**
 * Replaces the `consul-*` lines of an options file by the settings in effect, which depend on
 * neither the environment nor the working directory. They contain no secret.
 */
export const withConsulLines = (
  lines: readonly string[],
  consul: ConsulAccess | undefined,
): readonly string[] => [
  ...lines.filter((line) => !line.startsWith("consul-")),
  ...Object.entries(CONSUL_OPTIONS).flatMap(([setting, option]) => {
    const value = consul?.[setting as keyof SettingNames];
    return value === undefined ? [] : `${option.slice(2)} ${value}`;
  }),
];
