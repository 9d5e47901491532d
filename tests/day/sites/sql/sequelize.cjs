const { DataTypes, Sequelize } = require("sequelize");
const { serve, table } = require("./lines.cjs");

serve((url) => {
  const sequelize = new Sequelize(url, { logging: false });
  const Note = sequelize.define("note", { key: DataTypes.TEXT }, { tableName: table, timestamps: false });
  return {
    write: (key) => Note.findOrCreate({ where: { key } }),
    read: (key) => Note.findAll({ where: { key } }),
    close: () => sequelize.close(),
  };
});
