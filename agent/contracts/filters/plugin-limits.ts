// The limits of plug-ins, which the MeshConfig's `pluginLimits` sets (docs/design/plugins.md). The
// schema, the defaults and the failure messages all derive from one table.

export const MIB = 1024 * 1024;

/** Values are in the unit that ends the key. `isShared`: several plug-ins count against it. */
// biome-ignore format: a table
export const LIMIT_FIELDS = {
  callbackCpuMs: { field: "callbackCpu", byDefault: 5_000, max: 600_000, of: "CPU time of one callback" },
  startCpuMs: { field: "startCpu", byDefault: 20_000, max: 600_000, of: "CPU time to start an instance" },
  tickCpuPercent: { field: "tickCpuPercent", byDefault: 5, max: 100, of: "Share of a thread for a module's ticks" },
  queuedCallbacks: { field: "queuedCallbacks", byDefault: 1_024, max: 65_536, of: "Callbacks that wait for a busy instance, before it rejects new requests" },
  waitTimeoutMs: { field: "waitTimeout", byDefault: 60_000, max: 3_600_000, of: "Time for which a message waits for a plug-in" },
  memoryBytes: { field: "memory", byDefault: 256 * MIB, max: 2_048 * MIB, of: "Memory of one instance" },
  workloadMemoryBytes: { field: "workloadMemory", byDefault: 512 * MIB, max: 65_536 * MIB, isShared: true, of: "Memory of all plug-ins of a workload" },
  namespaceMemoryBytes: { field: "namespaceMemory", byDefault: 1_024 * MIB, max: 65_536 * MIB, isShared: true, of: "Memory of all plug-ins of a namespace" },
  moduleBytes: { field: "moduleSize", byDefault: 64 * MIB, max: 128 * MIB, of: "Size of a module, which `apply` checks" },
  bufferedBodyBytes: { field: "bufferedBody", byDefault: MIB, max: 12 * MIB, of: "Size of a body that a plug-in buffers" },
  metadataBytes: { field: "requestMetadata", byDefault: MIB / 4, max: 12 * MIB, of: "Size of the metadata of one request" },
  callResponseBytes: { field: "callResponse", byDefault: MIB, max: 12 * MIB, of: "Size of the response to an HTTP call, with its head" },
  callTimeoutMs: { field: "callTimeout", byDefault: 30_000, max: 3_600_000, of: "Duration of an HTTP call" },
  openCalls: { field: "openCalls", byDefault: 1_024, max: 65_536, of: "Open HTTP calls of one instance" },
  callMemoryBytes: { field: "callMemory", byDefault: 16 * MIB, max: 1_024 * MIB, of: "Requests and unfinished responses of those calls" },
  logLinesPerSecond: { field: "logLinesPerSecond", byDefault: 100, max: 10_000, of: "Log lines of one instance" },
  logLineBytes: { field: "logLine", byDefault: 2_048, max: 65_536, of: "Size of a log line" },
  metricNames: { field: "metricNames", byDefault: 100, max: 2_000, of: "Metric names of a module" },
} as const;

export type LimitName = keyof typeof LIMIT_FIELDS;
export type PluginLimits = Readonly<Record<LimitName, number>>;

export const LIMIT_NAMES = Object.keys(LIMIT_FIELDS) as LimitName[];

/** The defaults. */
export const PLUGIN_LIMITS = Object.fromEntries(
  LIMIT_NAMES.map((name) => [name, LIMIT_FIELDS[name].byDefault]),
) as PluginLimits;

/** Writes a value as the MeshConfig does. */
export function limitText(name: LimitName, value: number): string {
  if (name.endsWith("Ms")) return value % 1_000 === 0 ? `${value / 1_000}s` : `${value}ms`;
  if (!name.endsWith("Bytes") || value % 1_024 !== 0) return `${value}`;
  return value % MIB === 0 ? `${value / MIB}Mi` : `${value / 1_024}Ki`;
}

/** The message for an operator when `subject` has exceeded a limit. */
export const limitExceeded = (subject: string, name: LimitName, limit: number): string =>
  `${subject} exceeded the limit of ${limitText(name, limit)}; an admin can raise pluginLimits.${LIMIT_FIELDS[name].field} in the MeshConfig`;
