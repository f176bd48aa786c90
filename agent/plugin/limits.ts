// The CPU and memory limits of plug-ins. Each applies to one thread (ADR 115).

export interface PluginLimits {
  /** CPU time of one callback, with its host calls. */
  readonly callbackCpuMs: number;
  /** CPU time to start and configure an instance. */
  readonly startCpuMs: number;
  /** CPU time that each request may use outside the budgets, so that load alone suspends nothing. */
  readonly requestCpuMs: number;
  /** One plug-in of one workload. */
  readonly plugin: BudgetLimits;
  /** Below the namespace's limits even in debt, so that one workload cannot exhaust those. */
  readonly workload: BudgetLimits;
  readonly namespace: BudgetLimits;
}

export interface BudgetLimits {
  /** A fraction of one thread. */
  readonly cpuShare: number;
  readonly cpuBurstMs: number;
  /** Linear memory, tables, and the data that the host holds for plug-ins. */
  readonly memoryBytes: number;
}

export const MIB = 1024 * 1024;

export const PLUGIN_LIMITS: PluginLimits = {
  callbackCpuMs: 10,
  startCpuMs: 500,
  requestCpuMs: 0.25,
  plugin: { cpuShare: 0.2, cpuBurstMs: 250, memoryBytes: 64 * MIB },
  workload: { cpuShare: 0.25, cpuBurstMs: 300, memoryBytes: 128 * MIB },
  namespace: { cpuShare: 0.4, cpuBurstMs: 750, memoryBytes: 256 * MIB },
};

/** The memory that is charged for one stored entry, in addition to its bytes. */
export const ENTRY_BYTES = 256;
