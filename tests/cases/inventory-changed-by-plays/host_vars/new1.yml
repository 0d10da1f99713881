shape: file
