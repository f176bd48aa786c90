// For `changes`, the app `catalog` writes through a pool to the primary of two databases. The replica
// accepts connections too, so only catalog's responses show a wrong choice.
import { type Document, resource } from "./documents.ts";
import type { Files } from "./files.ts";
import { LEDGER } from "./topology.ts";

const service = (name: string, role: string): string =>
  `{name: ${name}, ports: [{port: ${LEDGER.port}, protocol: TCP}], closeConnectionsWhenUnready: true,
    probe: {httpGet: {port: ${LEDGER.statusPort}, path: /${role}}, periodSeconds: 1, timeoutSeconds: 5, failureThreshold: 2}}`;

export const ROLE_DOCUMENTS: readonly Document[] = [
  resource(
    "Workload",
    LEDGER.name,
    `hosts: [${Object.values(LEDGER.hosts)}], serviceAccount: orders, process: {uid: ${LEDGER.uid}},
     services: [${service("ledger-primary", "primary")}, ${service("ledger-replicas", "replica")}]`,
    { app: LEDGER.name },
  ),
];

export const withRoles = (files: Files): Files => ({
  ...files,
  env: { ...files.env, WRITES_LEDGER: "1" },
  documents: [...files.documents, ...ROLE_DOCUMENTS],
});
