// Validates a document as a cluster with Istio does: by the CRD's rules, and then by istiod's webhook.
import type { Json } from "#test/differential/envoy-config.ts";
import type { ApiServer, KubeObject } from "#test/support/istio/api-server.ts";

const namespaces = new Map<string, Promise<void>>();

/** Returns each of Istio's reasons to reject the document. Nothing is stored. */
export async function rejectionsOf(api: ApiServer, document: Json): Promise<string[]> {
  const { name, namespace = "default", labels, annotations } = document["metadata"];
  if (!namespaces.has(namespace)) namespaces.set(namespace, api.createNamespace(namespace));
  await namespaces.get(namespace);
  const object = { ...document, metadata: { name, namespace, labels, annotations } };
  const collection = (await api.pathOf(object as unknown as KubeObject)).replace(/\/[^/]+$/, "");
  const response = await api.fetch(
    "POST",
    `${collection}?dryRun=All&fieldValidation=Strict`,
    object,
  );
  const { message, details } = (await response.json()) as Json;
  // The API server reports an existing name only after the validation.
  if (response.ok || response.status === 409) return [];
  const causes: string[] | undefined = details?.causes
    ?.map((cause: Json) => `${cause["field"]}: ${cause["message"]}`)
    .filter((cause: string) => !cause.includes("some validation rules were not checked"));
  return causes ?? message.match(/(?<=\t\* )(?!\d+ errors? occurred).*/g) ?? [message];
}
