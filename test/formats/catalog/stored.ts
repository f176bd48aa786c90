// The server's data, and credentials.
import { DatabaseSync } from "node:sqlite";
import { TABLES } from "#registry/store/store.ts";
import {
  closed,
  constants,
  type Formats,
  list,
  stringified,
  strings,
  type,
  typeFacts,
  valuesNamed,
  zod,
} from "../readers/format.ts";
import { constantsOf, declaredType } from "../readers/source-program.ts";
import { entry, type Fact } from "../record/facts.ts";

const STORE = "registry/store/store.ts";
const SQLITE = "registry/store/sqlite.ts";
const ARCHIVE = "registry/backup/archive.ts";
const SECRET_OWNERS = [
  "audit",
  "auth",
  "backup",
  "clusters",
  "credentials",
  "port-forward",
  "revocation",
  "rotation",
  "spiffe",
];

export const STORED: Formats = {
  "store(tables)": closed(list([STORE], () => Object.keys(TABLES))),
  "store(rows)": { sources: [STORE, "registry/store/requirements.ts"], facts: rowFacts },
  "store(undo)": type("registry/changes/undo-log.ts", "Pair"),
  "store(audit segment)": type("registry/store/audit/segments.ts", "Segment"),
  "store(module)": type("registry/store/modules/module-store.ts", "StoredModule"),
  "store(quota head)": type("registry/quota/leadership.ts", "Head"),
  "store(quota row)": type("registry/quota/ledger.ts", "Row"),
  "sqlite(constants)": constants(SQLITE, "SCHEMA_VERSION"),
  "sqlite(schema)": closed({ sources: [SQLITE], facts: sqlFacts }),
  "consul(head)": closed(zod("registry/store/consul-pages.ts", "headShape")),
  "consul(seen)": closed(zod("registry/store/open-consul.ts", "seenShape")),
  "consul(pages)": constants("registry/store/consul-pages.ts", "BUCKETS"),
  "consul(audit segment)": type("registry/store/consul-audit.ts", "StoredSegment"),
  "backup(manifest)": closed(zod(ARCHIVE, "manifestShape")),
  "backup(directories)": closed(constants(ARCHIVE, "STATE_DIRECTORIES")),
  "backup(store)": type("registry/store/dump/store-dump.ts", "StoreDump"),

  "secret(names)": strings(
    SECRET_OWNERS.map((folder) => `registry/${folder}/`),
    /^(?!application|text)[a-z-]+\/[a-z/-]*$|^mesh-id$/,
  ),
  "secret(credential)": type("registry/credentials/stored-secrets.ts", "StoredCredential"),
  "secret(acme account)": type("registry/credentials/stored-secrets.ts", "Account"),
  "secret(cluster)": stringified("registry/clusters/routes.ts", "credentials"),
  "secret(oidc provider)": type("registry/auth/session-store.ts", "Provider"),
  "secret(session)": type("registry/auth/session-store.ts", "Session"),
  "secret(pipeline)": stringified("registry/auth/pipeline-store.ts", "pipeline"),
  "secret(suspension)": type("registry/backup/suspension.ts", "Suspended"),
  "secret(user certificate)": type("registry/port-forward/user-certificates.ts", "IssuedRecord"),
  "secret(gossip keys)": stringified("registry/revocation/revocation-controller.ts", "next"),
  "secret(roots)": stringified("registry/rotation/shared-roots.ts", "record"),
  "secret(jwt key)": type("registry/spiffe/jwt-authority.ts", "StoredKey"),

  "server-file(names)": valuesNamed(["registry/"], /[A-Z_]*FILE/),
  "server-file(ca)": strings(["registry/ca/ca-files.ts"], /^[\w/-]+\.pem$/),
  "server-file(local-access.json)": stringified("registry/http/first-operator.ts", "caPem"),
  "server-file(audit-pending.json)": stringified("registry/audit/certificate-log.ts", "pending"),
  "audit(record)": type("agent/api/operator/audit.ts", "AuditRecord"),
  "audit(logs)": closed(constants("agent/api/operator/audit.ts", "AUDIT_LOGS")),
  "audit(cursor)": constants("agent/audit/cursor.ts", "AUDIT_CURSOR"),

  "credential(join token)": type("agent/api/session/session.ts", "JoinToken"),
  "credential(contexts)": type("cli/client/contexts.ts", "Contexts"),
  "credential(serial)": constants("agent/contracts/certificates/revoked-serials.ts", ".+_CHARS"),
  "credential(revocation)": constants("agent/api/session/revocations.ts", "LINE"),
  "credential(session cookie)": type("agent/policy/oidc/session.ts", "Session"),
  "credential(login cookie)": type("agent/policy/oidc/session.ts", "PendingLogin"),
};

/** A table is an entry, because a store need not have it. */
function rowFacts(): Fact[] {
  const facts = typeFacts(declaredType(STORE, "Tables"));
  return facts.map(([path, value]) => [path.replace(/^\.(\w+)\[\]/, "($1)"), value]);
}

function sqlFacts(): Fact[] {
  const database = new DatabaseSync(":memory:");
  database.exec(String(constantsOf(SQLITE, "SCHEMA")["SCHEMA"]));
  const rows = database.prepare("select name, sql from sqlite_schema where sql is not null").all();
  database.close();
  return rows.map(({ name, sql }) => [entry(`${name}`), `${sql}`.replace(/\s+/g, " ")]);
}
