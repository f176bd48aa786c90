// The client-only executables of a release, and their SBOMs.
import { createHash } from "node:crypto";
import { readFileSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { type Bundled, sbomText } from "./sbom.ts";

export interface ClientPlatform {
  /** Bun's name for the platform. */
  readonly target: string;
  /** Go's name for it, which kubectl's and istioctl's downloads use. */
  readonly name: string;
  readonly extension: string;
}
export const CLIENT_PLATFORMS: readonly ClientPlatform[] = [
  { target: "darwin-arm64", name: "darwin-arm64", extension: "" },
  { target: "darwin-x64", name: "darwin-amd64", extension: "" },
  { target: "windows-x64", name: "windows-amd64", extension: ".exe" },
];

interface ClientInput {
  readonly executable: string;
  readonly platform: ClientPlatform;
  readonly version: string;
  /** Seconds since 1970. */
  readonly epoch: number;
  readonly directory: string;
  readonly bundled: readonly Bundled[];
}

/** Moves the executable into `directory`, and returns its name and its SBOM's. */
export function packClient(input: ClientInput): readonly string[] {
  const { executable, platform, version, epoch, directory, bundled } = input;
  const stem = `meshctl_${version}_${platform.name}`;
  const sha256 = createHash("sha256").update(readFileSync(executable)).digest("hex");
  renameSync(executable, join(directory, stem + platform.extension));
  const subject = { version, epoch, sha256, architecture: platform.name, file: "meshctl" };
  writeFileSync(join(directory, `${stem}.cdx.json`), sbomText(subject, bundled));
  return [stem + platform.extension, `${stem}.cdx.json`];
}

const LC_CODE_SIGNATURE = 0x1d;
const MACH_HEADER_BYTES = 32;

/**
 * Does what `codesign --remove-signature` does (mach-o/loader.h). Bun signs its output for arm64,
 * but for x86-64 it keeps the runtime's signature, whose hashes no longer match. On x86-64, macOS
 * needs no signature.
 */
export function removeSignature(executable: string): void {
  const file = readFileSync(executable);
  const [count, commandBytes] = [file.readUInt32LE(16), file.readUInt32LE(20)];
  const last = MACH_HEADER_BYTES + commandBytes - 16;
  const start = file.readUInt32LE(last + 8);
  const isAtEnd = start + file.readUInt32LE(last + 12) === file.length;
  if (file.readUInt32LE(last) !== LC_CODE_SIGNATURE || !isAtEnd)
    throw new Error(`${executable} does not end with a signature: revise removeSignature()`);
  file.writeUInt32LE(count - 1, 16);
  file.writeUInt32LE(commandBytes - 16, 20);
  file.fill(0, last, last + 16);
  // The segment's name is followed by vmaddr, vmsize, fileoff and filesize.
  const name = file.indexOf("__LINKEDIT\0");
  file.writeBigUInt64LE(BigInt(start) - file.readBigUInt64LE(name + 32), name + 40);
  writeFileSync(executable, file.subarray(0, start));
}
