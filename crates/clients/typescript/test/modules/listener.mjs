process.on('unhandledRejection', () => console.error('my own listener'));
