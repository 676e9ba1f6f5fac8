// It changes the folder that the command's paths are relative to.
process.chdir('..');
