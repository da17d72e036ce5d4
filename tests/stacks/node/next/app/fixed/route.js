import { app } from "../tasks.js";

// It reads nothing of its request, so Next.js 14 tries to run it during the build.
export async function GET() {
  return Response.json((await app.job(process.env.JOB).status()).state_name);
}
