// Compiles `accessLogging` of a workload's Telemetry resources by Istio's rules. A layer that names
// providers replaces the inherited ones. An entry without providers changes all providers in use.

import {
  compileFormat,
  ISTIO_TEXT_FORMAT,
  type LogFormat,
} from "#agent/api/telemetry/access-format.ts";
import { facilityNumber, rotationOf } from "#agent/api/telemetry/log-defaults.ts";
import type { LogFormatSpec } from "#agent/api/telemetry/log-providers.ts";
import {
  isSyslogAddress,
  logFileName,
  meshFormat,
  STDOUT_PATH,
} from "#agent/api/telemetry/log-settings.ts";
import type { TelemetrySpec } from "#agent/api/telemetry/telemetry.ts";
import type { Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { AccessRule, LogDestination, Side, Telemetry } from "#agent/policy/telemetry.ts";
import { matchesSide, type TelemetryProviders } from "./telemetry-providers.ts";

/** Istio's built-in provider: standard output. */
const ENVOY = "envoy";
/** Stands for `accessLogFile`. No provider can have this name. */
const MESH_FILE = "";

/** Warns about each name that is not an access log provider. */
export function checkAccessLogs(
  resources: readonly Rule<TelemetrySpec>[],
  providers: TelemetryProviders,
): void {
  const expect = (name: string, document: string, path: string): void => {
    if (name !== ENVOY || providers.named(name) !== undefined)
      providers.expect(name, ["envoyFileAccessLog", "syslog", "envoyOtelAls"], document, path);
  };
  const { config } = providers;
  for (const [i, name] of config?.spec.defaultProviders?.accessLogging?.entries() ?? [])
    expect(name, config?.title ?? "", `spec.defaultProviders.accessLogging[${i}]`);
  for (const { title, spec } of resources)
    for (const [i, entry] of spec.accessLogging?.entries() ?? [])
      for (const [j, { name }] of entry.providers?.entries() ?? [])
        expect(name, title, `spec.accessLogging[${i}].providers[${j}].name`);
}

/** `layers` are ordered from widest to narrowest. */
export function compileAccessLogs(
  layers: readonly TelemetrySpec[],
  providers: TelemetryProviders,
): Pick<Telemetry, "accessLogs"> {
  const [client, server] = [
    rulesOf(layers, "client", providers),
    rulesOf(layers, "server", providers),
  ];
  return client.length + server.length === 0 ? {} : { accessLogs: { client, server } };
}

type Entry = NonNullable<TelemetrySpec["accessLogging"]>[number];

/** The effective entry for each provider in use. */
type InUse = ReadonlyMap<string, Entry>;

function withLayer(before: InUse, entries: readonly Entry[]): InUse {
  const namesOf = (entry: Entry): string[] => (entry.providers ?? []).map(({ name }) => name);
  const named = entries.flatMap(namesOf);
  const all = named.length === 0 ? [...before.keys()] : named;
  const inUse = new Map(named.length === 0 ? before : []);
  for (const entry of entries)
    for (const name of namesOf(entry).length > 0 ? namesOf(entry) : all) inUse.set(name, entry);
  return inUse;
}

function rulesOf(
  layers: readonly TelemetrySpec[],
  side: Side,
  providers: TelemetryProviders,
): AccessRule[] {
  const { defaultProviders, accessLogFile } = providers.config?.spec ?? {};
  const given = defaultProviders?.accessLogging ?? [];
  const defaults = given.length === 0 && accessLogFile ? [MESH_FILE] : given;
  const inUse = layers
    .map(({ accessLogging = [] }) =>
      accessLogging.filter((one) => matchesSide(one.match?.mode, side)),
    )
    .reduce(withLayer, new Map(defaults.map((name) => [name, {}])));
  const rules = [...inUse].flatMap(([name, { disabled, filter }]) => {
    const output = disabled === true ? undefined : outputOf(name, providers);
    return output === undefined ? [] : [{ ...output, filter: filter?.expression }];
  });
  return [
    ...new Map(rules.filter(isRunnable).map((rule) => [JSON.stringify(rule), rule])).values(),
  ];
}

/** Data threads rely on this check, whichever version of the server accepted the resource. */
const isRunnable = ({ format }: AccessRule): boolean =>
  compileFormat(format, "").ok && compileFormat({ labels: format.labels }, "").ok;

function outputOf(
  name: string,
  providers: TelemetryProviders,
): Omit<AccessRule, "filter"> | undefined {
  const { envoyFileAccessLog: file, syslog, envoyOtelAls: otlp } = providers.named(name) ?? {};
  if (file !== undefined) {
    const to = fileAt(file.path ?? STDOUT_PATH, file.rotation);
    return to && { to, format: formatOf(file.logFormat, file.omitEmptyValues) };
  }
  if (syslog !== undefined) {
    const { address = "/dev/log", facility, logFormat } = syslog;
    const to = { is: "syslog", address, facility: facilityNumber(facility) } as const;
    return isSyslogAddress(address) ? { to, format: formatOf(logFormat) } : undefined;
  }
  if (otlp !== undefined) {
    const { logName = "otel_envoy_accesslog", logFormat } = otlp;
    const collector = providers.collector(name);
    const format = { ...formatOf(logFormat), text: logFormat?.text ?? ISTIO_TEXT_FORMAT };
    return collector && { to: { is: "otlp", collector, logName }, format };
  }
  return providers.named(name) === undefined ? builtIn(name, providers) : undefined;
}

function builtIn(
  name: string,
  { config }: TelemetryProviders,
): Omit<AccessRule, "filter"> | undefined {
  if (name !== ENVOY && name !== MESH_FILE) return undefined;
  const to = fileAt(name === ENVOY ? STDOUT_PATH : (config?.spec.accessLogFile ?? ""));
  const format = meshFormat(config?.spec ?? {});
  return to && format.ok ? { to, format: format.value } : undefined;
}

function fileAt(
  path: string,
  rotation?: Parameters<typeof rotationOf>[0],
): LogDestination | undefined {
  if (path === STDOUT_PATH) return { is: "stdout" };
  const name = logFileName(path);
  return name === undefined ? undefined : { is: "file", name, ...rotationOf(rotation) };
}

function formatOf(spec: LogFormatSpec, omitsEmpty = spec?.omitEmptyValues): LogFormat {
  if (spec?.labels === undefined) return { text: spec?.text ?? ISTIO_TEXT_FORMAT, omitsEmpty };
  return { labels: spec.labels as LogFormat["labels"], omitsEmpty };
}
