// Wires the parts of the server and the agent that commands run on files, on any operating system.
// Both entry points use them. Each is loaded only when it runs.

import type { OfflinePrograms } from "./options/programs.ts";

/** `loadCpuClock` resolves to the clock that meters plug-ins: the thread's CPU time in ms. */
export function offlinePrograms(loadCpuClock: () => Promise<() => number>): OfflinePrograms {
  const loadStart = async () =>
    (await import("#agent/thread/plugins/sandbox-start.ts")).startOnceWith(await loadCpuClock());
  return {
    checkScripts: async (documents) => {
      const { checkScripts } = await import("#registry/plugins/local-admission.ts");
      return checkScripts(documents, await loadStart());
    },
    testPlugins: async (documents, samples, pluginDir) => {
      const { admitLocally } = await import("#registry/plugins/local-admission.ts");
      const { runSamples } = await import("#agent/thread/plugins/run-samples.ts");
      const admitted = await admitLocally(documents, await loadStart(), pluginDir);
      if (!admitted.ok) return admitted;
      return { ok: true, value: await runSamples(admitted.value, samples, await loadCpuClock()) };
    },
    testPolicies: async (documents, trustDomain) =>
      (await import("#registry/changes/review/policy-tests.ts")).testPolicies(
        documents,
        trustDomain,
      ),
    createBackupKey: async () => (await import("#registry/backup/backup-file.ts")).createKey(),
  };
}
