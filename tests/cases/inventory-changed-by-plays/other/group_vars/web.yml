size: imported
