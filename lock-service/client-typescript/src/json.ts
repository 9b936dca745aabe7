/** The body of a request or a reply, before its fields are checked. */
export type Json = Record<string, unknown>;
