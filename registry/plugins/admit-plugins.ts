// Decides whether an apply may fetch and run plug-in code. Readers and writers can send dry runs, which
// must not make the server request a URL (SSRF), read a file or start a script.
import { MODULE_DIGESTS } from "#agent/api/extensions/module-source.ts";
import { pluginCodesOf, withModuleDigests } from "#agent/api/extensions/plugin-resources.ts";
import { refOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { ok } from "#agent/base/result.ts";
import { storedAs } from "#registry/model/edits.ts";
import { keyOf, type Store } from "#registry/store/store.ts";
import type { AdmissionRequest, Admitted } from "./admission.ts";

export interface PluginDeps {
  readonly store: Store;
  /** Absent: no module is fetched, and no code is checked. */
  admitPlugins?(request: AdmissionRequest): Promise<Admitted>;
}

export async function admitPlugins(
  documents: readonly ResourceDocument[],
  { isByAdmin, isDryRun, undoes }: { isByAdmin?: boolean; isDryRun: boolean; undoes?: unknown },
  deps: PluginDeps,
): Promise<Admitted> {
  if (documents.every((one) => pluginCodesOf(one).length === 0))
    return ok({ documents, warnings: [] });
  const { resources } = await deps.store.state();
  const meshConfig = resources.find(({ document }) => document.kind === "MeshConfig")?.document;
  const stored = storedAs(resources, documents.map(keyOf));
  if (isByAdmin === true && deps.admitPlugins !== undefined)
    return deps.admitPlugins({
      documents,
      stored,
      meshConfig,
      isDryRun,
      isUndo: undoes !== undefined,
    });
  return ok({
    warnings: [],
    documents: documents.map((one) =>
      withModuleDigests(one, stored.get(refOf(one))?.metadata.annotations?.[MODULE_DIGESTS]),
    ),
  });
}
