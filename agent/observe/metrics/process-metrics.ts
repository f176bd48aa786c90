// The metrics that agent and server share: Istio's `istio_build`, and the standard `process_*` of Prometheus' client libraries.
import { type Family, familyOf } from "./prometheus.ts";

export const PROCESS_START_MS = Math.round(performance.timeOrigin);

/** `component`: Istio's word for the data plane (`proxy`) or the control plane (`pilot`). */
export function processFamilies(component: "proxy" | "pilot", tag: string): Family[] {
  const { user, system } = process.cpuUsage();
  const cpuSeconds = (user + system) / 1e6;
  const residentBytes = process.memoryUsage.rss();
  const startSeconds = PROCESS_START_MS / 1_000;
  return [
    familyOf("istio_build", "gauge", "The running version, in the label tag.", [
      [{ component, tag }, 1],
    ]),
    familyOf("process_cpu_seconds_total", "counter", "CPU time of all threads.", cpuSeconds),
    familyOf("process_resident_memory_bytes", "gauge", "Resident memory.", residentBytes),
    familyOf("process_start_time_seconds", "gauge", "Start, in Unix time.", startSeconds),
  ];
}
