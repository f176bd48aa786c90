// A test never asserts speed. Its deadlines only end a wait that would otherwise never end.

/** The factor by which a deadline exceeds the expected time, because the machine may be busy. */
export const PATIENCE = Number(process.env["IRONMESH_PATIENCE"] ?? 3);
