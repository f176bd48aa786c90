// Creates the discovery sources that the server's options describe.
import { REGISTRY_SOURCE } from "#agent/api/operator/discovered.ts";
import type { ConsulAccess } from "#agent/io/consul/access.ts";
import { consulSource } from "./consul.ts";
import { MesosSource } from "./mesos/mesos.ts";
import { NomadSource } from "./nomad.ts";
import type { Source, SourceDeps } from "./source.ts";
import type { SourceConfig } from "./sources-file.ts";
import { fileSource } from "./static-file.ts";

/** No file is read and no connection is made until a source is started. */
export const openSources = (
  configs: readonly SourceConfig[],
  registry: ConsulAccess | undefined,
  deps: SourceDeps,
): Source[] => [
  ...(registry === undefined ? [] : [consulSource({ ...registry, name: REGISTRY_SOURCE }, deps)]),
  ...configs.map((config) => openSource(config, deps)),
];

function openSource(config: SourceConfig, deps: SourceDeps): Source {
  const { name, namespace, mesos, nomad, consul, file } = config;
  const flat = { name, namespace: namespace ?? "default" };
  if (mesos !== undefined) return new MesosSource({ ...mesos, ...flat }, deps);
  if (nomad !== undefined) return new NomadSource({ ...nomad, name, namespace }, deps);
  if (consul !== undefined) return consulSource({ ...consul, url: consul.address, ...flat }, deps);
  return fileSource({ path: file?.path ?? "", ...flat }, deps);
}
