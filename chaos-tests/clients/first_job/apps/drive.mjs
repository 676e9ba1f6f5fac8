// Times the functions of an application.
const app = await import(process.argv[2]);
for (const [name, args, repeats] of JSON.parse(process.argv[3])) {
  const seconds = [];
  while (seconds.length < repeats) {
    const start = performance.now();
    await app[name](...args);
    seconds.push((performance.now() - start) / 1000);
  }
  console.log(JSON.stringify(seconds));
}
// The applications do not close their clients.
process.exit();
