// Prepares the programs, certificates and resources that all meshes of a run share.
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import type { PublicDir } from "#test/support/base/public-dir.ts";
import { PeerPrograms } from "#test/support/hosts/peer-programs.ts";
import { headersModule } from "#test/support/plugins/wat.ts";
import { keySetOf, Signer } from "#test/support/security/tokens.ts";
import { baseline, type Document } from "./documents.ts";
import { ISSUER, SITES } from "./topology.ts";

export interface Files {
  /** The working directory of all programs. */
  readonly directory: string;
  readonly meshctl: string;
  readonly env: Readonly<Record<string, string>>;
  readonly documents: readonly Document[];
}

export async function prepareFiles(shared: PublicDir, meshctl: string): Promise<Files> {
  const { directory } = shared;
  for (const source of ["app.ts", "client.ts", "ledger.ts"])
    await shared.program(new URL(source, import.meta.url).pathname);
  const { env } = await PeerPrograms.unpack(shared, undefined, /postgres|libpq5|redis|lzf/);
  const signer = await Signer.make("ES256");
  const claims = { iss: ISSUER, aud: "orders", sub: "ada", groups: ["customers"], exp: 2 ** 32 };
  writeFileSync(`${directory}/token`, await signer.sign(claims));
  writeFileSync(`${directory}/headers.wasm`, await headersModule());
  const request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90";
  const script = `
    ${request} -subj /CN=company -keyout ca.key -out ca.crt
    for site in ${SITES.join(" ")}; do
      ${request} -subj /CN=$site -keyout $site.key -out $site.crt -CA ca.crt -CAkey ca.key \
        -addext subjectAltName=DNS:$site.example.com -addext basicConstraints=CA:FALSE
      cat ca.crt >> $site.crt
    done
    chmod a+r *.key
    install -d -o 65534 postgres
    setpriv --reuid 65534 initdb -D postgres -U postgres -A trust --no-sync
    echo 'create table prices (price int, seconds float default 0.024); insert into prices values (12321)' |
      setpriv --reuid 65534 postgres --single -D postgres postgres
    printf 'host %s all all trust\n' all replication > postgres/pg_hba.conf`;
  execFileSync("sh", ["-ec", script], { cwd: directory, env, stdio: "pipe" });
  return {
    directory,
    meshctl: shared.copy(meshctl, "meshctl"),
    env: { ...env, NODE_EXTRA_CA_CERTS: `${directory}/ca.crt` },
    documents: baseline(keySetOf(signer), directory),
  };
}
