// Builds and caches TLS contexts from certificate files on this host, for peers outside the mesh. A
// replaced file takes effect for the next connection. TrustWatcher applies CA and CRL files to the
// open ones.
import tls from "node:tls";
import { messageOf } from "#agent/base/errors.ts";
import type { Log } from "#agent/base/log.ts";
import type { TlsOrigination } from "#agent/base/net/net.ts";
import {
  type Credential,
  type CredentialState,
  caCredentialOf,
  type TlsSettings,
} from "#agent/base/net/tls-settings.ts";
import { hostCaBundles } from "#agent/io/distribution.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { CertificateChoice, describeLeaf, orderedChain } from "./certificate-choice.ts";
import {
  type FileSearch,
  readCredentialFile,
  versionOf,
  watchedFilesGeneration,
  whenInMemory,
} from "./credential-files.ts";
import { contextFlaw, DEFAULT_SERVER_CIPHERS } from "./tls-runtime.ts";
import type { Trust } from "./trust/trust-watcher.ts";

/** Cache lifetime. The files are checked again on the next use. */
const KNOWN_FOR_MS = 1_000;
const CONTEXTS_MAX = 1_024;
const SSL_OP_NO_TICKET = 0x4000;

type Files = Pick<
  TlsOrigination,
  "caFile" | "caCredential" | "crlFile" | "credential" | "certificateFile" | "keyFile"
>;

/**
 * File names of a credential: those of a Kubernetes TLS secret, then the older names. `tls.pem`
 * holds both certificate and key, as the config server delivers them.
 */
const PARTS = {
  certificate: ["tls.crt", "cert", "tls.pem"],
  key: ["tls.key", "key", "tls.pem"],
  authorities: ["ca.crt", "cacert"],
} as const;

export interface TlsContext {
  /** The runtime's object. A server's issues and accepts no session tickets. */
  readonly secureContext: unknown;
  /** Creates another such object, with a new ticket key. */
  withTickets(lifetimeSeconds: number): unknown;
  /** Equal for contexts with the same certificates, TLS versions and cipher suites. */
  readonly digest: string;
  readonly trust: Trust;
  /** The first and the last expiry among its own certificates. */
  readonly firstExpiryMs: number;
  readonly notAfterMs: number;
}

interface CachedContext {
  readonly checkedMs: number;
  readonly generation: number;
  /** The versions of the files that the context was built from. */
  readonly versions: string;
  /** Undefined if a file is unusable. */
  readonly context: TlsContext | undefined;
  readonly state: CredentialState;
}

export class TlsFiles {
  readonly #loop: Pick<Loop, "nowMs">;
  readonly #log: Log;
  readonly #known = new Map<string, CachedContext>();
  readonly #credentialDirs: readonly string[];
  readonly #choice = new CertificateChoice((one: Credential) =>
    "name" in one ? firstExisting(this.#search(one.name, "certificate")) : one.certificateFile,
  );
  /** The settings whose files are in memory. */
  readonly #ready = new WeakSet<TlsSettings>();

  /** `credentialDirs` each have one subdirectory per named credential. The first match is used. */
  constructor(loop: Pick<Loop, "nowMs">, log: Log, credentialDirs: readonly string[] = []) {
    this.#loop = loop;
    this.#log = log;
    this.#credentialDirs = credentialDirs;
  }

  /** Calls `use` once serverContextOf() and inspect() need no disk. See whenInMemory(). */
  whenServerReady(all: readonly TlsSettings[], use: () => void): boolean {
    const searches: FileSearch[] = [];
    for (const settings of all)
      if (!this.#ready.has(settings)) this.#serverParts(settings, collectIn(searches));
    return whenInMemory(searches, () => {
      for (const settings of all) this.#ready.add(settings);
      use();
    });
  }

  /** Calls `use` once contextOf() needs no disk. See whenInMemory(). */
  whenClientReady(files: Files, use: () => void): boolean {
    const searches: FileSearch[] = [];
    if (!this.#known.has(keyOf(files))) this.#clientParts(files, collectIn(searches));
    return whenInMemory(searches, use);
  }

  /**
   * The server context for a client with this SNI. Returns undefined if a file is unusable; the log
   * names it.
   */
  serverContextOf(given: TlsSettings, serverName?: string): TlsContext | undefined {
    const nowMs = this.#loop.nowMs();
    const settings = {
      ...given,
      credentials: this.#choice.among(given.credentials, serverName, nowMs),
    };
    return this.#contextFor(JSON.stringify(settings), () => this.#serverParts(settings));
  }

  /** Checks the files now. It does not extend the cache's lifetime, which would delay a new file. */
  inspect(settings: TlsSettings): CredentialState {
    const state = this.#stateOf(settings);
    if (state.is === "usable" || settings.credentials.length < 2) return state;
    const certificates = this.#choice
      .selections(settings.credentials, this.#loop.nowMs())
      .flatMap((credentials) => this.#stateOf({ ...settings, credentials }).certificates ?? []);
    return { ...state, certificates };
  }

  #stateOf(settings: TlsSettings): CredentialState {
    const key = JSON.stringify(settings);
    const checkedMs = this.#known.get(key)?.checkedMs ?? Number.NEGATIVE_INFINITY;
    return this.#load(key, () => this.#serverParts(settings), checkedMs).state;
  }

  #serverParts(settings: TlsSettings, find = firstExisting): Parts {
    const { clients, minVersion, maxVersion, ciphers = DEFAULT_SERVER_CIPHERS } = settings;
    const { credentials } = settings;
    const cas = clients?.trustedCas;
    const caSearches =
      cas &&
      ("file" in cas
        ? [[cas.file]]
        : [cas.name, ...(cas.others ?? [])].map((name) => this.#search(name, "authorities")));
    return {
      cert: credentials.map((one) =>
        find("name" in one ? this.#search(one.name, "certificate") : [one.certificateFile]),
      ),
      key: credentials.map((one) =>
        find("name" in one ? this.#search(one.name, "key") : [one.keyFile]),
      ),
      ca: caSearches?.map(find),
      crl: clients?.crlFile && find([clients.crlFile]),
      options: {
        minVersion,
        maxVersion,
        secureOptions: SSL_OP_NO_TICKET,
        ...(ciphers ? { ciphers: ciphers.join(":") } : {}),
      },
    };
  }

  #search(name: string, part: keyof typeof PARTS): FileSearch {
    const names = part === "authorities" ? [name, caCredentialOf(name)] : [name];
    const paths = names.flatMap((one) =>
      this.#credentialDirs.flatMap((directory) =>
        PARTS[part].map((file) => `${directory}/${one}/${file}`),
      ),
    );
    return paths.length > 0 ? paths : [`${name}/${PARTS[part][0]}`];
  }

  /**
   * The client context for servers outside the mesh. Returns undefined if a file is unusable; the
   * log names it.
   */
  contextOf(files: Files): TlsContext | undefined {
    return this.#contextFor(keyOf(files), () => this.#clientParts(files));
  }

  #clientParts(files: Files, find = firstExisting): Parts {
    const { caFile, caCredential, crlFile, credential, certificateFile, keyFile } = files;
    const own = (part: keyof typeof PARTS, file: string | undefined): string | undefined =>
      credential === undefined ? file && find([file]) : find(this.#search(credential, part));
    return {
      cert: own("certificate", certificateFile),
      key: own("key", keyFile),
      ca:
        caCredential === undefined
          ? find(caFile === undefined ? hostCaBundles() : [caFile])
          : [caCredential].flat().map((name) => find(this.#search(name, "authorities"))),
      crl: crlFile && find([crlFile]),
      options: { minVersion: "TLSv1.2" },
    };
  }

  #contextFor(key: string, partsOf: () => Parts): TlsContext | undefined {
    const known = this.#known.get(key);
    const nowMs = this.#loop.nowMs();
    const isCurrent = known?.generation === watchedFilesGeneration();
    if (isCurrent && nowMs - known.checkedMs < KNOWN_FOR_MS) return known.context;
    return this.#load(key, partsOf, nowMs).context;
  }

  #load(key: string, partsOf: () => Parts, checkedMs: number): CachedContext {
    const known = this.#known.get(key);
    const parts = partsOf();
    const versions = filesOf(parts).map(versionOf).join(" ");
    const reload = (before: Trust): Trust => this.#reloadTrust(before, key, partsOf);
    const { context, state } =
      known?.versions === versions ? known : this.#make(parts, known, reload);
    if (this.#known.size >= CONTEXTS_MAX) this.#known.clear();
    const cached = { checkedMs, generation: watchedFilesGeneration(), versions, context, state };
    this.#known.set(key, cached);
    return cached;
  }

  /** Without its CA file, a context trusts no peer. Other missing files do not affect the trust. */
  #reloadTrust(before: Trust, key: string, partsOf: () => Parts): Trust {
    const context = this.#contextFor(key, partsOf);
    if (context !== undefined) return context.trust;
    const hasCas = [partsOf().ca ?? []].flat().every((file) => versionOf(file) !== "none");
    return hasCas ? before : { ...before, cas: "" };
  }

  /**
   * Files may be only partly replaced. As long as all of them exist, the last usable context stays
   * in use.
   */
  #make(
    parts: Parts,
    before: CachedContext | undefined,
    reload: (before: Trust) => Trust,
  ): Pick<CachedContext, "context" | "state"> {
    const files = [...new Set(filesOf(parts))];
    const texts = new Map<string, string>();
    const textOf = (file: string): string => {
      const text = texts.get(file) ?? readCredentialFile(file);
      // With an empty CA list, the runtime would trust all public CAs.
      if (!text.includes("-----BEGIN ")) throw new Error(`${file} is empty, or not PEM`);
      texts.set(file, text);
      return text;
    };
    const chainOf = (file: string): string => orderedChain(textOf(file));
    const read = (names: FileNames, of = textOf) =>
      typeof names === "string" ? of(names) : names?.map(of);
    try {
      const { cert, key, ca, crl, options } = parts;
      // The runtime reads only the first CRL of a text, and a chain needs one for each CA.
      const crls = crl === undefined ? undefined : pemBlocksOf(textOf(crl));
      const settings = { ...options, crl: crls, cert: read(cert, chainOf), key: read(key) };
      const flaw = contextFlaw(settings);
      if (flaw !== undefined) throw new Error(flaw);
      const all = { ca: read(ca), ...settings };
      const secureContext = createContext(all);
      if (before !== undefined) this.#log.info("reloaded certificate files", { files });
      const joined = (names: FileNames): string => [read(names) ?? []].flat().join("\n");
      const certificates = [settings.cert ?? []].flat().map(describeLeaf);
      const trust: Trust = { cas: joined(ca), crls: joined(crl), current: () => reload(trust) };
      return {
        context: {
          secureContext,
          withTickets: (sessionTimeout) =>
            createContext({ ...all, secureOptions: 0, sessionTimeout }),
          digest: sha256Hex(JSON.stringify([settings.cert, options])),
          trust,
          firstExpiryMs: Math.min(...certificates.map(({ notAfterMs }) => notAfterMs)),
          notAfterMs: Math.max(...certificates.map(({ notAfterMs }) => notAfterMs)),
        },
        state: { is: "usable", certificates },
      };
    } catch (error) {
      const missing = files.find((file) => versionOf(file) === "none");
      const previous = missing === undefined && before?.context !== undefined ? before : undefined;
      const effect =
        previous === undefined ? "connections that need them fail" : "keeping the previous ones";
      this.#log.warn(`cannot use certificate files: ${effect}`, {
        files,
        reason: messageOf(error),
        hint: "make them PEM files that the agent's user can read, and check that the key matches the certificate",
      });
      const state: CredentialState =
        missing === undefined
          ? { is: "unusable", reason: messageOf(error) }
          : { is: "missing", file: missing };
      return previous ?? { context: undefined, state };
    }
  }
}

const createContext = (options: tls.SecureContextOptions): unknown =>
  tls.createSecureContext(options).context;

const pemBlocksOf = (text: string): string[] =>
  text.slice(text.indexOf("-----BEGIN ")).split(/(?=-----BEGIN )/);

type FileNames = string | readonly string[] | undefined;
/** The files of a context, by purpose. */
interface Parts {
  readonly cert: FileNames;
  readonly key: FileNames;
  readonly ca: FileNames;
  readonly crl: string | undefined;
  readonly options: tls.SecureContextOptions;
}
const filesOf = ({ cert, key, ca, crl }: Parts): string[] =>
  [cert, key, ca, crl].flat().filter((file) => file !== undefined);

const keyOf = ({ caFile, caCredential, crlFile, credential, certificateFile, keyFile }: Files) =>
  [caFile, caCredential, crlFile, credential, certificateFile, keyFile].join("\0");

/** If none exists, returns the first path, which the log then asks the operator to create. */
const firstExisting = (search: FileSearch): string =>
  search.find((path) => versionOf(path) !== "none") ?? search[0] ?? "";

/** Replaces firstExisting(), to list the searches without making them. */
const collectIn =
  (searches: FileSearch[]) =>
  (search: FileSearch): string => {
    searches.push(search);
    return "";
  };
