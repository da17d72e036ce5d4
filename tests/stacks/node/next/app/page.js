import { app } from "./tasks.js";

// Every version of Next.js tries to render this during the build.
export default async function Page() {
  return `the job is ${(await app.job(process.env.JOB).status()).state_name}`;
}
