CREATE TABLE IF NOT EXISTS bills (customer text NOT NULL);
