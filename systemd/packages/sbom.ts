// The software bill of materials of one executable (CycloneDX 1.6).
// npm packages come from the bundler's metafiles, so the list has only packages with code in the executable.
import { readFileSync } from "node:fs";

/** The part of `bun build --metafile` that is read here. */
export interface Metafile {
  readonly outputs: Readonly<
    Record<
      string,
      { readonly inputs: Readonly<Record<string, { readonly bytesInOutput: number }>> }
    >
  >;
}

export interface Bundled {
  readonly name: string;
  readonly version: string;
  /** An SPDX expression, as the package declares it. */
  readonly license: string | undefined;
  readonly directory: string;
}

export interface SbomSubject {
  readonly version: string;
  /** The executable's path or name. */
  readonly file: string;
  /** Debian's name for the architecture, or a client's platform. */
  readonly architecture: string;
  readonly sha256: string;
  /** Seconds since 1970. */
  readonly epoch: number;
}

/** The interpreter of Lua plug-ins is committed as WebAssembly, and is not an npm package. */
const LUA: Bundled = {
  name: "lua",
  version: "5.2.4",
  license: "MIT",
  directory: "agent/plugin/lua/interpreter",
};

/** Returns each name and version once, sorted. The paths in `metafiles` are relative to the working directory. */
export function bundledPackages(metafiles: readonly Metafile[]): readonly Bundled[] {
  const paths = metafiles
    .flatMap(({ outputs }) => Object.values(outputs))
    .flatMap(({ inputs }) => Object.entries(inputs))
    .filter(([, { bytesInOutput }]) => bytesInOutput > 0)
    .map(([path]) => path);
  const directories = paths.flatMap(
    (path) => /^.*node_modules\/(?:@[^/]+\/)?[^/]+/.exec(path) ?? [],
  );
  const found = new Map<string, Bundled>();
  if (paths.some((path) => path.startsWith(`${LUA.directory}/`)))
    found.set(`${LUA.name}@${LUA.version}`, LUA);
  for (const directory of new Set(directories)) {
    const { name, version, license } = JSON.parse(
      readFileSync(`${directory}/package.json`, "utf8"),
    );
    found.set(`${name}@${version}`, { name, version, license, directory });
  }
  return [...found].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, one]) => one);
}

/** Entries of `process.versions` that name no linked library: they give the level of an API that Bun imitates, or a tool. */
const NOT_LINKED = [
  ...["bun", "node", "openssl", "v8", "uv", "napi", "modules"],
  ...["unicode", "zig", "typescript"],
];
/** The source repositories of the libraries that Bun versions by commit. */
const SOURCES: Readonly<Record<string, string>> = {
  ares: "c-ares/c-ares",
  boringssl: "oven-sh/boringssl",
  libarchive: "libarchive/libarchive",
  libdeflate: "ebiggers/libdeflate",
  lolhtml: "oven-sh/lol-html",
  lshpack: "litespeedtech/ls-hpack",
  mimalloc: "oven-sh/mimalloc",
  picohttpparser: "h2o/picohttpparser",
  tinycc: "oven-sh/tinycc",
  webkit: "oven-sh/webkit",
  zlib: "zlib-ng/zlib-ng",
  zstd: "facebook/zstd",
};

function component(type: string, name: string, version: string, purl: string, license?: string) {
  const licenses = typeof license === "string" ? { licenses: [{ expression: license }] } : {};
  return { type, "bom-ref": purl, name, version, purl, ...licenses };
}

const npmUrl = (name: string, version: string): string =>
  `pkg:npm/${name.replace("@", "%40")}@${encodeURIComponent(version)}`;

/** The runtime in the executable has the version of the Bun that builds it, on every architecture. */
const runtimeLibraries = () =>
  Object.entries(process.versions)
    .filter(([name]) => !NOT_LINKED.includes(name))
    .map(([name, version = ""]) => {
      const source = SOURCES[name] === undefined ? `generic/${name}` : `github/${SOURCES[name]}`;
      const license = name === "webkit" ? "LGPL-2.0-or-later" : undefined;
      return component("library", name, version, `pkg:${source}@${version}`, license);
    });

/** Deterministic for the same subject and packages. */
export function sbomText(subject: SbomSubject, packages: readonly Bundled[]): string {
  const { version, architecture, sha256, epoch } = subject;
  const purl = `pkg:generic/ironmesh@${encodeURIComponent(version)}?arch=${architecture}`;
  const runtime = component("platform", "bun", Bun.version, npmUrl("bun", Bun.version), "MIT");
  const libraries = runtimeLibraries();
  const bundled = packages.map(({ name, version, license, directory }) => {
    const url =
      directory === LUA.directory ? `pkg:generic/${name}@${version}` : npmUrl(name, version);
    return component("library", name, version, url, license);
  });
  const refs = (some: readonly { readonly purl: string }[]): string[] =>
    some.map((one) => one.purl);
  const bom = {
    bomFormat: "CycloneDX",
    specVersion: "1.6",
    version: 1,
    metadata: {
      timestamp: new Date(epoch * 1_000).toISOString(),
      component: {
        ...component("application", "ironmesh", version, purl, "Apache-2.0"),
        description: subject.file,
        hashes: [{ alg: "SHA-256", content: sha256 }],
      },
    },
    components: [runtime, ...libraries, ...bundled],
    dependencies: [
      { ref: purl, dependsOn: refs([runtime, ...bundled]) },
      { ref: runtime.purl, dependsOn: refs(libraries) },
    ],
    // Bun links more libraries than it reports versions of, such as Brotli and its Rust crates.
    compositions: [{ aggregate: "incomplete", dependencies: [runtime.purl] }],
  };
  return `${JSON.stringify(bom, undefined, 2)}\n`;
}
