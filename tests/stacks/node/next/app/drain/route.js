import { app } from "../tasks.js";

export async function POST() {
  return Response.json(await app.drain({ raiseErrors: false }));
}
