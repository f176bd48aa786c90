// Contexts for TLS with those outside the mesh, made of files on this host. A file that was replaced holds for the next connection.
import { readFileSync, statSync } from "node:fs";
import tls from "node:tls";
import type { Log } from "../../base/log.ts";
import type { TlsOrigination } from "../../base/net/net.ts";
import { type Credential, caCredentialOf, type TlsSettings } from "../../base/net/tls-settings.ts";
import type { Loop } from "../loop/loop.ts";
import { CertificateChoice } from "./certificate-choice.ts";
import { contextFlaw } from "./tls-runtime.ts";

/** Where distributions keep the authorities that the host trusts. The first that exists holds. */
const HOST_CA_BUNDLES = [
  "/etc/ssl/certs/ca-certificates.crt",
  "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
  "/etc/pki/tls/certs/ca-bundle.crt",
  "/etc/ssl/ca-bundle.pem",
  "/etc/ssl/cert.pem",
];
/** Files are looked at again after this, when somebody dials. */
const KNOWN_FOR_MS = 1_000;
const CONTEXTS_MAX = 1_024;

type Files = Pick<
  TlsOrigination,
  "caFile" | "caCredential" | "crlFile" | "credential" | "certificateFile" | "keyFile"
>;

/** A credential's files, as Kubernetes names those of a secret, and as older ones have them. Both in one: as the config server gives them. */
const PARTS = {
  certificate: ["tls.crt", "cert", "tls.pem"],
  key: ["tls.key", "key", "tls.pem"],
  authorities: ["ca.crt", "cacert"],
} as const;

interface CachedContext {
  readonly checkedMs: number;
  /** Which versions of the files it was made of. */
  readonly versions: string;
  /** Undefined: a file cannot be used. */
  readonly context: unknown;
}

export class TlsFiles {
  readonly #loop: Loop;
  readonly #log: Log;
  readonly #known = new Map<string, CachedContext>();
  readonly #credentialDirs: readonly string[];
  readonly #choice = new CertificateChoice((one: Credential) =>
    "name" in one ? this.#part(one.name, "certificate") : one.certificateFile,
  );

  /** `credentialPlaces`: directories with one for each credential that has a name. The first that has it holds. */
  constructor(loop: Loop, log: Log, credentialDirs: readonly string[] = []) {
    this.#loop = loop;
    this.#log = log;
    this.#credentialDirs = credentialDirs;
  }

  /** For what this host serves, to a client that asks for that name. Undefined: some file cannot be used, which the log names. */
  serverContextOf(given: TlsSettings, serverName?: string): unknown {
    const nowMs = this.#loop.nowMs();
    const settings = {
      ...given,
      credentials: this.#choice.among(given.credentials, serverName, nowMs),
    };
    return this.#contextFor(JSON.stringify(settings), () => {
      const { clients, minVersion, maxVersion, ciphers } = settings;
      const own = settings.credentials.map((one) =>
        "name" in one
          ? {
              certificateFile: this.#part(one.name, "certificate"),
              keyFile: this.#part(one.name, "key"),
            }
          : one,
      );
      const cas = clients?.trustedCas;
      const caFiles =
        cas &&
        ("file" in cas
          ? cas.file
          : [cas.name, ...(cas.others ?? [])].map((name) => this.#part(name, "authorities")));
      return {
        cert: own.map(({ certificateFile }) => certificateFile),
        key: own.map(({ keyFile }) => keyFile),
        ca: caFiles,
        crl: clients?.crlFile,
        options: { minVersion, maxVersion, ...(ciphers ? { ciphers: ciphers.join(":") } : {}) },
      };
    });
  }

  /** Where none is, the path that the log tells to make. */
  #part(name: string, part: keyof typeof PARTS): string {
    const names = part === "authorities" ? [name, caCredentialOf(name)] : [name];
    const paths = names.flatMap((one) =>
      this.#credentialDirs.flatMap((directory) =>
        PARTS[part].map((file) => `${directory}/${one}/${file}`),
      ),
    );
    return (
      paths.find((path) => versionOf(path) !== "none") ?? paths[0] ?? `${name}/${PARTS[part][0]}`
    );
  }

  /** For servers outside the mesh. Undefined: some file cannot be used, which the log names. */
  contextOf(files: Files): unknown {
    const { caFile, caCredential, crlFile, credential, certificateFile, keyFile } = files;
    const key = [caFile, caCredential, crlFile, credential, certificateFile, keyFile].join("\0");
    const caCredentials = caCredential === undefined ? undefined : [caCredential].flat();
    const part = (name: string | undefined, which: keyof typeof PARTS): string | undefined =>
      name === undefined ? undefined : this.#part(name, which);
    return this.#contextFor(key, () => ({
      cert: part(credential, "certificate") ?? certificateFile,
      key: part(credential, "key") ?? keyFile,
      ca: caCredentials?.map((name) => this.#part(name, "authorities")) ?? caFile ?? hostCaBundle(),
      crl: crlFile,
      options: { minVersion: "TLSv1.2" },
    }));
  }

  #contextFor(key: string, partsOf: () => Parts): unknown {
    const known = this.#known.get(key);
    const nowMs = this.#loop.nowMs();
    if (known !== undefined && nowMs - known.checkedMs < KNOWN_FOR_MS) return known.context;
    const parts = partsOf();
    const versions = filesOf(parts).map(versionOf).join(" ");
    const context = known?.versions === versions ? known.context : this.#make(parts, known);
    if (this.#known.size >= CONTEXTS_MAX) this.#known.clear();
    this.#known.set(key, { checkedMs: nowMs, versions, context });
    return context;
  }

  /** Files may be half replaced: as long as all are there, the last that could be used stay in use. */
  #make(parts: Parts, before: CachedContext | undefined): unknown {
    const files = [...new Set(filesOf(parts))];
    const texts = new Map<string, string>();
    const textOf = (file: string): string => {
      const text = texts.get(file) ?? readFileSync(file, "utf8");
      // For the runtime no authorities mean all that are publicly known.
      if (!text.includes("-----BEGIN ")) throw new Error(`${file} is empty, or no PEM`);
      texts.set(file, text);
      return text;
    };
    const read = (names: FileNames) =>
      typeof names === "string" ? textOf(names) : names?.map(textOf);
    try {
      const { cert, key, ca, crl, options } = parts;
      const settings = { ...options, crl: read(crl), cert: read(cert), key: read(key) };
      const flaw = contextFlaw(settings);
      if (flaw !== undefined) throw new Error(flaw);
      const context = tls.createSecureContext({ ca: read(ca), ...settings });
      if (before !== undefined) this.#log.info("certificate files were read anew", { files });
      return (context as unknown as { readonly context: unknown }).context;
    } catch (error) {
      const isGone = files.some((file) => versionOf(file) === "none");
      const previous = isGone ? undefined : before?.context;
      const effect =
        previous === undefined ? "connections that need them fail" : "the earlier are kept";
      this.#log.warn(`cannot use certificate files: ${effect}`, {
        files,
        reason: error instanceof Error ? error.message : "unreadable",
        next: "make them PEM files that the agent's user can read, the key that of the certificate",
      });
      return previous;
    }
  }
}

type FileNames = string | readonly string[] | undefined;
/** Files, by what they are for. */
interface Parts {
  readonly cert: FileNames;
  readonly key: FileNames;
  readonly ca: FileNames;
  readonly crl: string | undefined;
  readonly options: tls.SecureContextOptions;
}
const filesOf = ({ cert, key, ca, crl }: Parts): string[] =>
  [cert, key, ca, crl].flat().filter((file) => file !== undefined);

/** A path that does not exist is told of when it is read. */
const hostCaBundle = (): string | undefined =>
  HOST_CA_BUNDLES.find((path) => versionOf(path) !== "none") ?? HOST_CA_BUNDLES[0];

function versionOf(path: string | undefined): string {
  const found = path === undefined ? undefined : statSync(path, { throwIfNoEntry: false });
  return found === undefined ? "none" : `${found.ino} ${found.size} ${found.mtimeMs}`;
}
