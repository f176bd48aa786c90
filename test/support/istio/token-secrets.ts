// A stand-in for Kubernetes' token controller. Its tokens expire after a day.
import { readFileSync } from "node:fs";
import type { ApiServer } from "./api-server.ts";

interface Secret {
  readonly metadata: { name: string; namespace: string; annotations: Record<string, string> };
  readonly data?: { token?: string };
}

/** Gives each empty Secret of a service account its token. Rejects if the account is missing. */
export async function fillTokenSecrets(api: ApiServer): Promise<void> {
  const list = "/api/v1/secrets?fieldSelector=type=kubernetes.io/service-account-token";
  const { items } = await api.request<{ items: Secret[] }>("GET", list);
  for (const { metadata } of items.filter(({ data }) => !data?.token)) {
    const { namespace, annotations } = metadata;
    const token = await api.createToken(
      namespace,
      annotations["kubernetes.io/service-account.name"] ?? "",
    );
    const stringData = { token, namespace, "ca.crt": readFileSync(api.caFile, "utf8") };
    const path = await api.pathOf({ apiVersion: "v1", kind: "Secret", metadata });
    await api.request("PATCH", path, { stringData }, "application/merge-patch+json");
  }
}
