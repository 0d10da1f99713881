imported: side
