// Detects whether a package installed the service. `join` and `leave` never touch a package's
// files, and manage only the rest.
import { existsSync } from "node:fs";
import { AGENT_FILES, packagedPath } from "./unit-files.ts";

export const isPackagedFile = (path: string): boolean => existsSync(packagedPath(path));

export const isPackaged = (): boolean => isPackagedFile(AGENT_FILES[0]?.path ?? "");
